package io.tensorhold.http;

import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Operation;
import java.io.EOFException;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.stream.Stream;

/** Assigns whole parameters of a model, with a few megabytes under way. For one thread. */
final class EditionWriter implements AutoCloseable {
  /** Holds the largest block. */
  private static final int BATCH_BYTES = 8 << 20;

  private static final int BATCH_BLOCKS = 512;
  private static final int BATCHES = 3;

  private record Batch(MemorySegment memory, CompletableFuture<PushResult> pushed) {}

  private final ModelHandle model;
  private final Reader stored;
  private final Session session;
  private final Arena arena = Arena.ofShared();
  private final Deque<Batch> underWay = new ArrayDeque<>();
  private final List<BlockPayload> blocks = new ArrayList<>();
  private MemorySegment memory = arena.allocate(BATCH_BYTES);
  private long used;

  /**
   * A writer of a model.
   *
   * @param stored reads sources that are in the store
   */
  EditionWriter(TensorholdClient client, ModelHandle model, Reader stored) {
    this.model = model;
    this.stored = stored;
    try {
      this.session = client.openSession("upload");
    } catch (RuntimeException e) {
      arena.close();
      throw e;
    }
  }

  /** Tensors and attachments. */
  static List<Parameter> all(ModelHandle model) {
    return Stream.concat(model.parameters().stream(), model.attachments().values().stream())
        .toList();
  }

  void write(Parameter parameter, CommitPlan.Source source) throws IOException {
    switch (source) {
      case CommitPlan.Stored(Parameter from) -> {
        for (int block = 0; block < parameter.blocks(); block++) {
          MemorySegment target = next(parameter, block);
          stored.pullBlocks(
              from.model(),
              List.of(TensorholdClient.range(from, block, 1)),
              null,
              (_, payload) -> target.copyFrom(payload));
        }
      }
      case CommitPlan.Spooled spooled -> {
        try (FileChannel file = FileChannel.open(spooled.file()).position(spooled.begin())) {
          for (int block = 0; block < parameter.blocks(); block++) {
            ByteBuffer target = next(parameter, block).asByteBuffer();
            while (target.hasRemaining()) {
              if (file.read(target) < 0) {
                throw new EOFException(spooled.file() + " has become shorter");
              }
            }
          }
        }
      }
    }
  }

  /** Memory for a block of the batch, which the caller fills before it asks again. */
  private MemorySegment next(Parameter parameter, int block) {
    long bytes = parameter.codec().bytes(parameter.dtype(), parameter.elementsIn(block));
    if (used + bytes > BATCH_BYTES || blocks.size() == BATCH_BLOCKS) {
      send();
      memory = underWay.size() < BATCHES ? arena.allocate(BATCH_BYTES) : acknowledged();
    }
    MemorySegment target = memory.asSlice(used, bytes);
    blocks.add(new BlockPayload(parameter, block, parameter.codec(), target));
    used += (bytes + 7) & ~7L;
    return target;
  }

  private void send() {
    underWay.add(
        new Batch(memory, session.pushBlocks(model, Operation.ASSIGN, List.copyOf(blocks))));
    blocks.clear();
    used = 0;
  }

  /** Waits for the oldest batch; returns its memory. */
  private MemorySegment acknowledged() {
    Batch oldest = underWay.removeFirst();
    try {
      var _ = oldest.pushed().join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof TensorholdException refused ? refused : e;
    }
    return oldest.memory();
  }

  /** Waits until all is stored. */
  void finish() {
    if (!blocks.isEmpty()) {
      send();
    }
    while (!underWay.isEmpty()) {
      var _ = acknowledged();
    }
  }

  @Override
  public void close() {
    try (arena;
        session) {
      underWay.forEach(batch -> batch.pushed().cancel(false));
    }
  }
}
