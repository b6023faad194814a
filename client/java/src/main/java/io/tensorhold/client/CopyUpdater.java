package io.tensorhold.client;

import com.google.protobuf.ByteString;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.Sha256;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.LongConsumer;
import org.jspecify.annotations.Nullable;

/**
 * An update of a copy of a model's tensors, such as a .safetensors file, to another state.
 *
 * <p>The shards first send the SHA-256 of every block, and only blocks that do not match in the
 * copy are fetched: the elements that have changed since the copy's version if the block is stored
 * in its own dtype, and the whole block if that does not give the right hash. So the result is
 * right whatever the copy was, and an interrupted update continues where it was.
 */
final class CopyUpdater {
  /** The tensors that are brought up to date, each in its own dtype. */
  interface Copy {
    /** Fills {@code target} with bytes of a tensor. */
    void read(Parameter tensor, long offset, ByteBuffer target) throws IOException;

    /**
     * Writes what {@code data} has left into a tensor.
     *
     * @param runs alternating gaps and lengths, in elements, outside of which the copy has the
     *     same; none: nobody knows
     */
    void write(Parameter tensor, long offset, ByteBuffer data, int[] runs) throws IOException;
  }

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final Copy copy;
  private final long since;
  private final long to;
  private final LongConsumer progress;
  private final ByteBuffer memory;

  /** SHA-256 that each differing block is to have; empty from a server of an earlier release. */
  private final Map<BlockRange, ByteString> expected = new HashMap<>();

  private boolean exact;
  private long received;
  private long bytes;
  private long blocks;

  /**
   * An update that {@link #run} makes.
   *
   * @param since version of the copy; 0: unknown
   * @param to version; 0: the present state
   * @param progress takes numbers of bytes of the copy that are up to date
   */
  CopyUpdater(
      ClusterConnection cluster,
      ModelHandle model,
      Copy copy,
      long since,
      long to,
      LongConsumer progress) {
    this.cluster = cluster;
    this.model = model;
    this.copy = copy;
    this.since = since;
    this.to = to;
    this.progress = progress;
    long largest = 0;
    for (Parameter parameter : model.tensors()) {
      largest = Math.max(largest, parameter.blocks() == 0 ? 0 : blockBytes(parameter, 0));
    }
    this.memory = ByteBuffer.allocateDirect((int) largest);
  }

  private static long blockBytes(Parameter parameter, int block) {
    return Codec.nativeOf(parameter.dtype()).bytes(parameter.dtype(), parameter.elementsIn(block));
  }

  /** Relies on the copy to be of its version, so that no checksums are asked for. */
  CopyUpdater ofExactCopy() {
    exact = since != 0;
    return this;
  }

  UpdatedFile run() throws IOException {
    Map<Codec, List<BlockRange>> forms = new EnumMap<>(Codec.class);
    for (Parameter parameter : model.tensors()) {
      forms
          .computeIfAbsent(Codec.nativeOf(parameter.dtype()), form -> new ArrayList<>())
          .add(parameter.allBlocks());
      bytes += parameter.bytes(Codec.nativeOf(parameter.dtype()));
    }
    for (Map.Entry<Codec, List<BlockRange>> form : forms.entrySet()) {
      List<BlockRange> unknown = new ArrayList<>();
      List<BlockRange> changed = new ArrayList<>();
      List<BlockRange> whole = new ArrayList<>();
      for (BlockRange tensor : form.getValue()) {
        (exact && isStored(tensor, form.getKey()) ? changed : unknown).add(tensor);
      }
      for (BlockRange block : differing(form.getKey(), unknown)) {
        (since != 0 && isStored(block, form.getKey()) ? changed : whole).add(block);
      }
      whole.addAll(write(changed, request().setSince(since)));
      write(whole, request().setCodecValue(form.getKey().id()));
    }
    return new UpdatedFile(received, bytes, blocks);
  }

  private boolean isStored(BlockRange range, Codec codec) {
    return model.parameter(range.getParameterId()).codec() == codec;
  }

  private PullRequest.Builder request() {
    return PullRequest.newBuilder().setVersion(to);
  }

  /** The blocks whose checksums do not match in the copy. */
  private List<BlockRange> differing(Codec codec, List<BlockRange> all) throws IOException {
    List<BlockRange> differing = new ArrayList<>();
    pull(
        all,
        request().setCodecValue(codec.id()).setChecksums(true).setSha256(true),
        (header, nothing) -> {
          MemorySegment block = read(header);
          if (Crc32c.of(block) == header.getCrc32C() && matches(block, header.getSha256())) {
            progress.accept(block.byteSize());
          } else {
            differing.add(range(header));
            expected.put(range(header), header.getSha256());
          }
        });
    return differing;
  }

  private static boolean matches(MemorySegment block, @Nullable ByteString sha256) {
    return sha256 == null || sha256.isEmpty() || Sha256.of(block).equals(sha256);
  }

  /** Writes blocks, or their changes, to the copy; returns those that do not match afterwards. */
  private List<BlockRange> write(List<BlockRange> ranges, PullRequest.Builder form)
      throws IOException {
    List<BlockRange> wrong = new ArrayList<>();
    pull(
        ranges,
        form,
        (header, payload) -> {
          if (exact && header.getUnchanged()) {
            return;
          }
          MemorySegment block = read(header);
          if (header.getUnchanged()
              || !ModelCopy.apply(
                  header, payload, block, parameter(header).elementsIn(header.getBlock()))
              || (header.getRunsCount() > 0 && !matches(block, expected.get(range(header))))) {
            wrong.add(range(header));
          } else {
            copy.write(parameter(header), offset(header), block.asByteBuffer(), runs(header));
            blocks++;
            progress.accept(block.byteSize());
          }
        });
    return wrong;
  }

  private static int[] runs(BlockHeader header) {
    int[] runs = new int[header.getRunsCount()];
    for (int i = 0; i < runs.length; i++) {
      runs[i] = header.getRuns(i);
    }
    return runs;
  }

  /** A {@link BlockSink} that may write to a file. */
  private interface FileSink {
    void accept(BlockHeader header, MemorySegment payload) throws IOException;
  }

  private void pull(List<BlockRange> ranges, PullRequest.Builder form, FileSink target)
      throws IOException {
    BlockSink sink =
        (header, payload) -> {
          received += header.getSerializedSize() + payload.byteSize();
          try {
            target.accept(header, payload);
          } catch (IOException e) { // it goes through the pull as a cause
            TensorholdException failed = new TensorholdException("DISK", String.valueOf(e));
            failed.initCause(e);
            throw failed;
          }
        };
    try {
      BlockPull.run(cluster, model, ranges, form, sink);
    } catch (TensorholdException e) {
      if (e.getCause() instanceof IOException disk) {
        throw disk;
      }
      throw e;
    }
  }

  private Parameter parameter(BlockHeader header) {
    return model.parameter(header.getParameterId());
  }

  private BlockRange range(BlockHeader header) {
    return parameter(header).range(header.getBlock(), 1);
  }

  private long offset(BlockHeader header) {
    Parameter parameter = parameter(header);
    return parameter.offset(header.getBlock(), Codec.nativeOf(parameter.dtype()));
  }

  /** The bytes of a block in the copy; valid until the next is read. */
  private MemorySegment read(BlockHeader header) throws IOException {
    int length = (int) blockBytes(parameter(header), header.getBlock());
    copy.read(parameter(header), offset(header), memory.clear().limit(length));
    return MemorySegment.ofBuffer(memory.flip());
  }
}
