package io.tensorhold.cli;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.copy.StoredTensor;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.time.Duration;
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
  /** All that differ, by name. */
  static List<FileDifference> between(TensorholdClient client, ModelAt left, ModelAt right) {
    Set<String> names = new TreeSet<>(left.model().attachments().keySet());
    names.addAll(right.model().attachments().keySet());
    List<FileDifference> differing = new ArrayList<>();
    for (String name : names) {
      Parameter first = left.model().attachments().get(name);
      Parameter second = right.model().attachments().get(name);
      if (first == null || second == null) {
        differing.add(
            new FileDifference(name, "only in " + (first == null ? right : left).label()));
      } else if (first.bytes() != second.bytes() || !same(client, left, first, right, second)) {
        differing.add(new FileDifference(name, "content"));
      }
    }
    return differing;
  }

  private static boolean same(
      TensorholdClient client, ModelAt left, Parameter first, ModelAt right, Parameter second) {
    return first.blockElements() == second.blockElements()
        ? Arrays.equals(checksums(client, left, first), checksums(client, right, second))
        : Arrays.equals(digest(client, left, first), digest(client, right, second));
  }

  private static byte[] digest(TensorholdClient client, ModelAt named, Parameter file) {
    StoredTensor source = new StoredTensor(named.reader(client, Duration.ZERO), file);
    MessageDigest sha = RowsDigest.sha256();
    ByteBuffer chunk = ByteBuffer.allocate((int) Math.min(StoredTensor.CHUNK_BYTES, file.bytes()));
    for (long at = 0; at < file.bytes(); at += chunk.capacity()) {
      source.read(at, chunk.clear().limit((int) Math.min(chunk.capacity(), file.bytes() - at)));
      sha.update(chunk.flip());
    }
    return sha.digest();
  }

  private static int[] checksums(TensorholdClient client, ModelAt named, Parameter file) {
    int[] checksums = new int[file.blocks()];
    named
        .reader(client, Duration.ZERO)
        .pullChecksums(
            named.model(),
            List.of(TensorholdClient.range(file, 0, file.blocks())),
            null,
            (block, _) -> checksums[block.getBlock()] = block.getCrc32C());
    return checksums;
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
