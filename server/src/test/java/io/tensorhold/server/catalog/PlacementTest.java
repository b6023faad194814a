package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;
import net.jqwik.api.ForAll;
import net.jqwik.api.Property;
import net.jqwik.api.Tag;
import net.jqwik.api.constraints.IntRange;
import org.junit.jupiter.api.Test;

class PlacementTest {
  private static Placement founded(int shards) {
    return new Placement(List.of("s0"), Collections.nCopies(shards, List.of("s0")));
  }

  private static List<String> servers(int count) {
    return IntStream.range(0, count).mapToObj(i -> "s" + i).toList();
  }

  private static long held(Placement placement, String server) {
    return placement.shards().stream().filter(holders -> holders.contains(server)).count();
  }

  /** Servers that come and go at random: after each, all is even, and no more moved than must. */
  @Property(tries = 300)
  @Tag("long")
  void everyServerHoldsAndLeadsItsPart(
      @ForAll @IntRange(min = 1, max = 40) int shards,
      @ForAll @IntRange(min = 0, max = 2) int twoFailures,
      @ForAll long seed) {
    int replication = 2 * twoFailures + 1;
    Placement now = founded(shards);
    List<String> servers = new ArrayList<>(List.of("s0"));
    Random random = new Random(seed);
    for (int change = 1; change < 12; change++) {
      boolean leaves = servers.size() > replication && random.nextInt(3) == 0;
      if (leaves) {
        servers.remove(random.nextInt(servers.size()));
      } else {
        servers.add("s" + change);
      }
      Placement next = now.balanced(servers, replication, DiskBudget.unlimited());
      if (servers.size() < replication) {
        assertThat(next).isEqualTo(now);
        continue;
      }
      assertThat(next.catalog()).doesNotHaveDuplicates().startsWith(now.catalog().getFirst());
      assertThat(next.catalog())
          .filteredOn(servers::contains)
          .hasSizeGreaterThanOrEqualTo(replication);
      for (List<String> holders : next.shards()) {
        assertThat(holders).hasSize(replication).doesNotHaveDuplicates().isSubsetOf(servers);
      }
      long[] held = servers.stream().mapToLong(server -> held(next, server)).sorted().toArray();
      assertThat(held[held.length - 1] - held[0]).isLessThanOrEqualTo(1);
      assertThat(next.balanced(servers, replication, DiskBudget.unlimited())).isEqualTo(next);
      now = next;
    }
  }

  @Test
  void aServerThatJoinsTakesOnlyItsPart() {
    Placement four = founded(16).balanced(servers(4), 3, DiskBudget.unlimited());
    Placement five = four.balanced(servers(5), 3, DiskBudget.unlimited());
    int stayed = 0;
    for (int shard = 0; shard < 16; shard++) {
      var staying = new HashSet<>(four.shards().get(shard));
      staying.retainAll(five.shards().get(shard));
      stayed += staying.size();
    }
    assertThat(stayed).isEqualTo(16 * 3 - (int) held(five, "s4"));
    assertThat(held(five, "s4")).isEqualTo(9);
  }

  @Test
  void leadershipIsSpreadToo() {
    Placement placed = founded(15).balanced(servers(3), 3, DiskBudget.unlimited());
    for (String server : servers(3)) {
      assertThat(placed.shards())
          .filteredOn(holders -> holders.getFirst().equals(server))
          .hasSize(5);
    }
  }

  /** Two shards would fit on the small disk, but one with the space that compactions need. */
  @Test
  void replicasGoWhereTheirDiskHasSpace() {
    DiskBudget disks = new DiskBudget(List.of(80L, 80L, 80L), Map.of("s1", 1000L, "s2", 199L));
    Placement placed = founded(3).balanced(servers(3), 3, disks);
    assertThat(placed.shards().getFirst()).containsExactlyInAnyOrder("s0", "s1", "s2");
    assertThat(placed.shards().subList(1, 3)).containsOnly(List.of("s0"));

    DiskBudget then = new DiskBudget(List.of(80L, 80L, 80L), Map.of("s2", 99L));
    assertThat(placed.balanced(servers(3), 3, then)).isEqualTo(placed);
    assertThat(placed.shortOfSpace(servers(3), 3, then))
        .singleElement()
        .asString()
        .startsWith("server s2: ")
        .contains("shards [1, 2]");
  }

  /** A fourth server takes its part from the others only as far as its disk allows. */
  @Test
  void serverWithASmallDiskGetsFewerReplicas() {
    Placement three = founded(8).balanced(servers(3), 3, DiskBudget.unlimited());
    DiskBudget disks = new DiskBudget(Collections.nCopies(8, 80L), Map.of("s3", 250L));
    Placement four = three.balanced(servers(4), 3, disks);
    assertThat(held(four, "s3")).isEqualTo(2);
    assertThat(four.shards()).allMatch(holders -> holders.size() == 3);
    assertThat(four.shortOfSpace(servers(4), 3, disks)).isEmpty();
  }

  @Test
  void changesAreNamedByServer() {
    Placement before = new Placement(List.of("a"), List.of(List.of("a"), List.of("a", "b")));
    Placement after = new Placement(List.of("a"), List.of(List.of("a", "b"), List.of("a", "c")));
    assertThat(after.changesSince(before))
        .isEqualTo(
            "server b gets shards [0], server c gets shards [1], server b gives up shards [1]");
  }
}
