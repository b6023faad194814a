package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.tensorhold.server.app.HttpListener;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class SpoolTest {
  private static final byte[] CONTENT = {1, 2, 3};
  private static final ByteString SHA256 =
      ByteString.copyFrom(Hash.digest("SHA-256").digest(CONTENT));

  private final AtomicLong now = new AtomicLong();
  private final AtomicLong free = new AtomicLong(1 << 30);

  @TempDir private Path folder;

  private Spool spool() throws IOException {
    return new Spool(new HttpListener.Disk(folder, free::get), now::get);
  }

  private static Spool.Key sent(Spool spool, String repository) throws IOException {
    Spool.Key key = new Spool.Key(repository, SHA256);
    spool.receive(
        spool.link(key, CONTENT.length, "ann", () -> {}), _ -> new ByteArrayInputStream(CONTENT));
    return key;
  }

  @Test
  void aFileCanBeSentAgainUntilItsCommit() throws IOException {
    Spool spool = spool();
    Spool.Key key = new Spool.Key("bert", SHA256);
    String link = spool.link(key, CONTENT.length, "ann", () -> {});
    Spool.Body body = _ -> new ByteArrayInputStream(CONTENT);
    spool.receive(link, body);
    spool.receive(link, body);
    try (Spool.File file = spool.open(key)) {
      spool.committed("bert", file);
    }
    assertThat(folder).isEmptyDirectory();
    assertThatThrownBy(() -> spool.receive(link, body)).hasMessageContaining("was used");
  }

  @Test
  void filesOfIdleRepositoriesGoOnceNoCommitReadsThem() throws IOException {
    Files.write(folder.resolve("0".repeat(48)), CONTENT);
    Spool spool = spool();
    Spool.Key idle = sent(spool, "idle");
    Spool.Key busy = sent(spool, "busy");
    try (Spool.File read = spool.open(idle)) {
      now.addAndGet(Spool.IDLE.toNanos());
      var _ = spool.link(new Spool.Key("busy", ByteString.EMPTY), 1, "ann", () -> {});
      now.incrementAndGet();
      spool.expire();
      assertThat(spool.has(idle)).isFalse();
      assertThat(spool.has(busy)).isTrue();
      assertThat(read.path()).hasBinaryContent(CONTENT);
    }
    assertThat(folder.toFile().list()).hasSize(1);
  }

  @Test
  void askingForOtherFilesKeepsNone() throws IOException {
    Spool spool = spool();
    var _ = sent(spool, "refused");
    now.addAndGet(Spool.IDLE.toNanos());
    assertThat(spool.has(new Spool.Key("refused", ByteString.EMPTY))).isFalse();
    now.incrementAndGet();
    spool.expire();
    assertThat(folder).isEmptyDirectory();
  }

  @Test
  void fileEndsWhenItsSenderLosesItsRights() throws IOException {
    Spool spool = spool();
    Runnable check =
        () -> {
          if (now.get() > 0) {
            throw new IllegalStateException("revoked");
          }
        };
    String link = spool.link(new Spool.Key("slow", SHA256), CONTENT.length, "ann", check);
    Spool.Body slow =
        _ ->
            new ByteArrayInputStream(CONTENT) {
              @Override
              public synchronized int read(byte[] target, int offset, int length) {
                now.addAndGet(2_000_000_000);
                return super.read(target, offset, 1);
              }
            };
    assertThatThrownBy(() -> spool.receive(link, slow)).hasMessage("revoked");
    assertThat(folder).isEmptyDirectory();
  }

  @Test
  void unusedLinksBlockNeitherTheirIdentityNorOthers() throws IOException {
    Spool spool = spool();
    Spool.Key key = new Spool.Key("greedy", SHA256);
    List<String> links =
        Stream.generate(() -> spool.link(key, CONTENT.length, "bob", () -> {}))
            .limit(30_000)
            .toList();
    assertThat(spool.has(sent(spool, "other"))).isTrue();
    Spool.Body body = _ -> new ByteArrayInputStream(CONTENT);
    assertThatThrownBy(() -> spool.receive(links.get(19_000), body))
        .hasMessageContaining("expired");
    spool.receive(links.get(21_000), body);
    assertThat(spool.has(key)).isTrue();
    spool.forget("greedy");
    assertThat(spool.has(key)).isFalse();
  }

  @Test
  void fileEndsWhenTheDiskFillsUp() throws IOException {
    Spool spool = spool();
    Spool.Content endless =
        out -> {
          for (int i = 0; i < 40; i++) {
            out.write(new byte[1 << 20]);
            free.set(0);
          }
        };
    assertThatThrownBy(() -> spool.write(endless)).hasMessageContaining("disk.reserve");
    assertThat(folder).isEmptyDirectory();
    free.set(2L * CONTENT.length);
    assertThat(spool.has(sent(spool, "next"))).isTrue();
  }

  @Test
  void aStartLeavesWhatIsNotTheSpools() throws IOException {
    Path kept = Files.writeString(folder.resolve("results.csv"), "mine");
    Path found = Files.createDirectories(folder.resolve("lost+found/#12"));
    var _ = spool();
    assertThat(List.of(kept, found)).allMatch(Files::exists);
  }
}
