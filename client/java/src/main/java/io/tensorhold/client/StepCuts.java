package io.tensorhold.client;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * How the attempts at a worker's steps were cut into messages, until the steps are made.
 * Thread-safe.
 *
 * <p>A shard takes a rank's step for complete when it has a message of each number, of whichever
 * attempts of the session, and counts anew when their total changes. So attempts that differ in
 * what their numbers stand for must differ in that total; empty messages make them.
 */
final class StepCuts {
  private record Total(int shard, int messages) {}

  /** By step, a hash of what the messages name. */
  private final TreeMap<Long, Map<Total, Long>> cuts = new TreeMap<>();

  /** Notes an attempt; returns a shard for each empty message that it has to have besides. */
  synchronized List<Integer> add(long step, List<? extends PushMessage> messages) {
    Map<Integer, List<PushMessage>> byShard = new TreeMap<>();
    messages.forEach(one -> byShard.computeIfAbsent(one.shard, _ -> new ArrayList<>()).add(one));
    Map<Total, Long> earlier = cuts.computeIfAbsent(step, _ -> new HashMap<>());
    List<Integer> empty = new ArrayList<>();
    byShard.forEach(
        (shard, own) -> {
          long cut = own.stream().mapToLong(PushMessage::names).reduce(0, StepCuts::hash);
          int total = own.size();
          while (earlier.computeIfAbsent(new Total(shard, total++), _ -> cut) != cut) {
            empty.add(shard);
          }
        });
    return empty;
  }

  /** Forgets the steps up to one that all shards have made. */
  synchronized void made(long step) {
    cuts.headMap(step, true).clear();
  }

  /** The hash of a sequence, from that of all but its last number. */
  static long hash(long before, long next) {
    return Long.rotateLeft((before + 1) * 0x9e3779b97f4a7c15L, 29) ^ next;
  }
}
