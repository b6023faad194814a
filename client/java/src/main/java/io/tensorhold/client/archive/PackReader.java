package io.tensorhold.client.archive;

import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestTensor;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/** Reads the blocks of a manifest in the order in which they lie, many at once, and checks them. */
final class PackReader {
  /** Bytes that are read at once: memory of a lane. */
  static final int RUN_BYTES = 8 << 20;

  /** Memory of a lane until it meets a longer run: one may be made for a single small tensor. */
  private static final int SMALL_BYTES = 64 << 10;

  private PackReader() {}

  /** A block that a manifest names. */
  record Wanted(
      ManifestModel model,
      ManifestTensor tensor,
      int block,
      int pack,
      long offset,
      int length,
      Sha256 sha) {
    /** The block that an entry of a tensor's lists describes. */
    static Wanted of(ManifestModel model, ManifestTensor tensor, int entry) {
      int sha = entry * Sha256.BYTES;
      return new Wanted(
          model,
          tensor,
          tensor.getBlocks(entry),
          tensor.getPacks(entry),
          tensor.getOffsets(entry),
          tensor.getLengths(entry),
          Sha256.ofBytes(tensor.getSha256().substring(sha, sha + Sha256.BYTES).toByteArray(), 0));
    }

    String name() {
      return "block %d of %s of model %s"
          .formatted(
              block,
              CheckpointException.quote(
                  model.getSpec().getParameters(tensor.getParameter()).getName()),
              CheckpointException.quote(model.getSpec().getName()));
    }
  }

  /** Blocks without gaps between them. */
  record Run(String pack, long offset, int length, List<Wanted> blocks) {}

  /** All blocks of some models. */
  static List<Wanted> blocks(List<ManifestModel> models) {
    List<Wanted> all = new ArrayList<>();
    for (ManifestModel model : models) {
      for (ManifestTensor tensor : model.getTensorsList()) {
        for (int i = 0; i < tensor.getBlocksCount(); i++) {
          all.add(Wanted.of(model, tensor, i));
        }
      }
    }
    return all;
  }

  /** Sorts blocks of a manifest by where they lie, and joins them to runs. */
  static List<Run> runs(Manifest manifest, List<Wanted> all) {
    all.sort(Comparator.comparingInt(Wanted::pack).thenComparingLong(Wanted::offset));
    List<Run> runs = new ArrayList<>();
    int from = 0;
    while (from < all.size()) {
      Wanted first = all.get(from);
      long end = first.offset + first.length;
      int to = from + 1;
      while (to < all.size()
          && all.get(to).pack == first.pack
          && all.get(to).offset <= end
          && all.get(to).offset + all.get(to).length - first.offset <= RUN_BYTES) {
        end = Math.max(end, all.get(to).offset + all.get(to).length);
        to++;
      }
      String pack = Pack.name(manifest.getPacks(first.pack).getId());
      runs.add(new Run(pack, first.offset, (int) (end - first.offset), all.subList(from, to)));
      from = to;
    }
    return runs;
  }

  /** Reads runs into its memory, checks each block, and hands it on. */
  abstract static class Lane implements Lanes.Lane<Run> {
    private final ObjectStore store;
    private final Arena arena = Arena.ofShared();
    private MemorySegment memory = MemorySegment.NULL;

    Lane(ObjectStore store) {
      this.store = store;
    }

    /** Takes a block that is whole; its bytes are valid until the next run is read. */
    abstract void accept(Wanted block, MemorySegment bytes) throws IOException;

    @Override
    public void take(Run run) throws IOException {
      if (run.length > memory.byteSize()) {
        memory = arena.allocate(run.length <= SMALL_BYTES ? SMALL_BYTES : RUN_BYTES);
      }
      String name = store + "/" + run.pack;
      try {
        store.read(run.pack, run.offset, memory.asSlice(0, run.length).asByteBuffer());
      } catch (FileNotFoundException | EOFException e) {
        throw new ArchiveException(
            name, "%s is lost: %s".formatted(run.blocks.getFirst().name(), e.getMessage()), e);
      }
      for (Wanted block : run.blocks) {
        MemorySegment bytes = memory.asSlice(block.offset - run.offset, block.length);
        if (!Sha256.of(bytes.asByteBuffer()).equals(block.sha)) {
          throw new ArchiveException(
              name,
              "%s is damaged, at byte %d: its SHA-256 is another"
                  .formatted(block.name(), block.offset));
        }
        accept(block, bytes);
      }
    }

    @Override
    public void close() {
      arena.close();
    }
  }
}
