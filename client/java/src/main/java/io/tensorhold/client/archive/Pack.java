package io.tensorhold.client.archive;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ManifestPack;
import java.io.IOException;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * An object that holds stored blocks one after another, so that a bucket has few objects though
 * blocks are many. It is named by what is in it, and never changes.
 */
final class Pack {
  /** What the names of all packs begin with. */
  static final String FOLDER = "packs/";

  private static final Pattern NAME = Pattern.compile(FOLDER + "([0-9a-f]{2})/\\1[0-9a-f]{62}");

  private @Nullable ByteString id;
  private long bytes;

  /** One that is still being filled. */
  Pack() {}

  Pack(ManifestPack known) {
    id = known.getId();
    bytes = known.getBytes();
  }

  /** Where a block lies. */
  record Place(Pack pack, long offset, int length) {}

  void written(ByteString name, long length) {
    id = name;
    bytes = length;
  }

  boolean isWritten() {
    return id != null;
  }

  long bytes() {
    return bytes;
  }

  ManifestPack entry() {
    return ManifestPack.newBuilder().setId(Objects.requireNonNull(id)).setBytes(bytes).build();
  }

  /** The packs of a store, without other files in their folder. */
  static List<ObjectStore.Entry> list(ObjectStore store) throws IOException {
    return store.list(FOLDER).stream().filter(one -> NAME.matcher(one.name()).matches()).toList();
  }

  /** The name of a pack's object. */
  static String name(ByteString id) {
    String hex = HexFormat.of().formatHex(id.toByteArray());
    return FOLDER + hex.substring(0, 2) + "/" + hex;
  }
}
