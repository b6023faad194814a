package io.tensorhold.server.rpc.access;

import static org.assertj.core.api.Assertions.assertThat;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import io.tensorhold.proto.v1.TagVersionRequest;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;
import org.slf4j.LoggerFactory;

class AuditLogTest {
  private static final String NAME = "audit-log-test";

  private final AtomicLong now = new AtomicLong();
  private final AuditLog log = new AuditLog(NAME, now::get);
  private final ListAppender<ILoggingEvent> events = new ListAppender<>();

  AuditLogTest() {
    Logger logger = (Logger) LoggerFactory.getLogger(NAME);
    logger.setLevel(Level.INFO);
    logger.setAdditive(false);
    logger.detachAndStopAllAppenders();
    events.start();
    logger.addAppender(events);
  }

  private String text(int event) {
    return events.list.get(event).getKeyValuePairs().toString();
  }

  @Test
  void oneAddressLeavesRoomForTheRefusalsOfOthers() {
    for (int i = 0; i < 2000; i++) {
      log.refused("", "10.0.0.1 for client" + i, "Catalog/DeleteModel", "m", "UNAUTHENTICATED");
    }
    log.refused("", "10.0.0.2", "Catalog/DeleteModel", "m", "UNAUTHENTICATED");
    assertThat(text(events.list.size() - 1)).contains("10.0.0.2");
  }

  /** Their number is what would push changes out of the log's files. */
  @Test
  void refusalsOfAnHourAreLimitedAndChangesAreNot() {
    for (int i = 0; i < 2000; i++) {
      log.refused("", "10.0.0.1", "Catalog/DeleteModel", "m", "UNAUTHENTICATED");
    }
    int ofOne = events.list.size();
    assertThat(ofOne).isBetween(50, 60);
    for (int i = 0; i < 100_000; i++) {
      log.refused("", "10.1." + i % 1000, "Catalog/DeleteModel", "m", "UNAUTHENTICATED");
    }
    int refused = events.list.size();
    assertThat(refused).isBetween(ofOne + 100, 1100);
    log.done("alice", "10.0.0.2", "Catalog/DeleteModel", "bert", "OK", "");
    assertThat(text(refused)).contains("alice", "bert");
    now.addAndGet(TimeUnit.HOURS.toNanos(2));
    log.tick();
    assertThat(text(refused + 1)).contains("more refusals");
    log.refused("", "10.0.0.1", "Catalog/DeleteModel", "n", "UNAUTHENTICATED");
    assertThat(text(refused + 2)).contains("10.0.0.1");
  }

  @Test
  void oneIdentityCannotPushOutTheChangesOfOthers() {
    Logger excess = (Logger) LoggerFactory.getLogger(NAME + ".excess");
    ListAppender<ILoggingEvent> apart = new ListAppender<>();
    apart.start();
    excess.setAdditive(false);
    excess.addAppender(apart);
    for (int i = 0; i < 5000; i++) {
      log.done("eve", "10.0.0.1", "Versions/TagVersion", "m", "OK", "t".repeat(1000));
    }
    int kept = events.list.size();
    assertThat(kept).isBetween(800, 1050);
    assertThat(text(kept - 1)).contains("eve", "further changes");
    assertThat(apart.list).hasSize(5000 - (kept - 1));
    log.done("alice", "10.0.0.1", "Catalog/DeleteModel", "bert", "OK", "");
    now.addAndGet(TimeUnit.HOURS.toNanos(2));
    log.done("eve", "10.0.0.1", "Catalog/DeleteModel", "m", "OK", "");
    assertThat(events.list).hasSize(kept + 2);
  }

  @Test
  void changeOfAccessNamesAllItsGrants() {
    String change = "add eve" + ", READ bert".repeat(500);
    log.done("operator", "10.0.0.1", "Access/ChangeAccess", change, "OK", "");
    assertThat(text(0)).contains(change);
  }

  @Test
  void namesDoNotEndTheirQuotes() {
    TagVersionRequest tag =
        TagVersionRequest.newBuilder().setTag("a\" on \"b").setVersion("c\\").build();
    assertThat(AuditDetail.of(tag)).isEqualTo("tag \"a\\\" on \\\"b\" on \"c\\\\\"");
  }

  @Test
  void oneClientOfHttpLeavesRoomForOthersAndForTheSocket() {
    for (int i = 0; i < 2000; i++) {
      log.refused("", "this host for 10.0.0.1", "Catalog/Method" + i, "m", "UNAUTHENTICATED");
    }
    for (String other : List.of("this host for 10.0.0.2", "this host")) {
      log.refused("bob", other, "Catalog/DeleteModel", "m", "PERMISSION_DENIED");
      assertThat(text(events.list.size() - 1)).contains('"' + other + '"', "bob");
    }
  }
}
