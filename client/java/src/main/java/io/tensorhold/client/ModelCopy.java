package io.tensorhold.client;

import static java.lang.foreign.ValueLayout.JAVA_SHORT_UNALIGNED;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.Crc32c;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A copy of a model's tensors in this process's memory, as they were in a version. {@link #update}
 * fetches only what has changed.
 *
 * <p>An update that failed may be called again. Every changed block is checked against its
 * checksum, and fetched whole if it does not match. Not thread-safe.
 */
public final class ModelCopy implements AutoCloseable {
  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final Arena arena = Arena.ofShared();
  private final Map<Long, MemorySegment> tensors = new HashMap<>();
  private Version version;

  /** Id of the version that every block is of; 0 after a failed update. */
  private long whole;

  ModelCopy(ClusterConnection cluster, ModelHandle model, Version version) {
    this.cluster = cluster;
    this.model = model;
    this.version = version;
    for (Parameter parameter : model.tensors()) {
      tensors.put(parameter.id(), arena.allocate(Math.max(1, parameter.bytes())));
    }
    pull(version, 0, allBlocks());
    whole = version.getId();
  }

  private List<BlockRange> allBlocks() {
    return model.tensors().stream().map(Parameter::allBlocks).toList();
  }

  /** The version that it is a copy of. */
  public Version version() {
    return version;
  }

  /** A tensor's bytes in its {@link Parameter#codec}; they change with {@link #update}. */
  public MemorySegment stored(Parameter parameter) {
    return tensors.get(parameter.id()).asSlice(0, parameter.bytes());
  }

  /**
   * Makes it a copy of another version of the model, later or earlier.
   *
   * @return bytes received
   * @throws TensorholdException MODEL_UNKNOWN if an upload lies between them: make a new copy
   */
  public long update(Version to) {
    model.requireEditionOf(to);
    long since = whole;
    whole = 0; // after a failure, blocks are of either version
    long bytes = pull(to, since, allBlocks());
    whole = to.getId();
    version = to;
    return bytes;
  }

  private long pull(Version to, long since, List<BlockRange> ranges) {
    AtomicLong bytes = new AtomicLong();
    List<BlockRange> wrong = new ArrayList<>();
    BlockPull.run(
        cluster,
        model,
        ranges,
        PullRequest.newBuilder().setSince(since).setVersion(to.getId()),
        (header, payload) -> {
          bytes.addAndGet(header.getSerializedSize() + payload.byteSize());
          if (!header.getUnchanged() && !apply(header, payload)) {
            wrong.add(model.parameter(header.getParameterId()).range(header.getBlock(), 1));
          }
        });
    return bytes.get() + (wrong.isEmpty() ? 0 : pull(to, 0, wrong));
  }

  private boolean apply(BlockHeader header, MemorySegment payload) {
    Parameter parameter = model.parameter(header.getParameterId());
    Codec codec = parameter.codec();
    MemorySegment block =
        tensors
            .get(parameter.id())
            .asSlice(
                parameter.offset(header.getBlock(), codec),
                codec.bytes(parameter.dtype(), parameter.elementsIn(header.getBlock())));
    return apply(header, payload, block, parameter.elementsIn(header.getBlock()));
  }

  /**
   * Writes a received block, or its changed elements, over its old bytes.
   *
   * @return whether the block now matches its checksum
   */
  static boolean apply(
      BlockHeader header, MemorySegment payload, MemorySegment block, int elements) {
    if (header.getRunsCount() == 0) {
      block.copyFrom(payload);
    } else {
      long width = block.byteSize() / elements;
      long from = 0;
      long to = 0;
      for (int i = 0; i < header.getRunsCount(); i += 2) {
        to += width * header.getRuns(i);
        long length = width * header.getRuns(i + 1);
        if (length == Short.BYTES) { // most often; a call would take longer than the copy
          block.set(JAVA_SHORT_UNALIGNED, to, payload.get(JAVA_SHORT_UNALIGNED, from));
        } else {
          MemorySegment.copy(payload, from, block, to, length);
        }
        from += length;
        to += length;
      }
    }
    return !header.getHasCrc() || Crc32c.of(block) == header.getCrc32C();
  }

  /** Frees its memory. */
  @Override
  public void close() {
    arena.close();
  }
}
