package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;

/**
 * A file, such as config.json, that is not the same in two models or versions. Contents are
 * compared by the checksums of their blocks, or read if those differ in size. JSON leaves files
 * out: programs expect a tensor or a table in each of its entries.
 *
 * @param changed how it differs, in words
 */
record FileDifference(String file, String changed) {
  private static final int PIECE_BYTES = 8 << 20;

  /** All that differ, by name. */
  static List<FileDifference> between(
      ModelSource left, String leftLabel, ModelSource right, String rightLabel) {
    Set<String> names = new TreeSet<>(left.model().attachments().keySet());
    names.addAll(right.model().attachments().keySet());
    List<FileDifference> differing = new ArrayList<>();
    for (String name : names) {
      Parameter first = left.model().attachments().get(name);
      Parameter second = right.model().attachments().get(name);
      if (first == null || second == null) {
        if (CheckpointFit.isOwnIndex((first == null ? right : left).model(), name)) {
          continue; // a checkpoint's index is read with its tensors, and is none of its files
        }
        differing.add(
            new FileDifference(name, "only in " + (first == null ? rightLabel : leftLabel)));
      } else if (first.bytes() != second.bytes() || !same(left, first, right, second)) {
        differing.add(new FileDifference(name, "content"));
      }
    }
    return differing;
  }

  private static boolean same(
      ModelSource left, Parameter first, ModelSource right, Parameter second) {
    if (first.blockElements() == second.blockElements()) {
      return Arrays.equals(left.checksums(first), right.checksums(second));
    }
    ByteBuffer mine = ByteBuffer.allocate((int) Math.min(PIECE_BYTES, first.bytes()));
    ByteBuffer theirs = ByteBuffer.allocate(mine.capacity());
    for (long at = 0; at < first.bytes(); at += mine.capacity()) {
      left.read(first, first.codec(), at, mine.clear()).flip();
      if (!right.read(second, second.codec(), at, theirs.clear()).flip().equals(mine)) {
        return false;
      }
    }
    return true;
  }

  /** Prints a table, unless it would be empty. */
  static void print(List<FileDifference> all) {
    if (!all.isEmpty()) {
      Output.table(
          List.of("FILE", "CHANGED"),
          all.stream().map(one -> List.of(one.file, one.changed)).toList());
    }
  }
}
