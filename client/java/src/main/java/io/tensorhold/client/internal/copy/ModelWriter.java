package io.tensorhold.client.internal.copy;

import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Operation;
import java.io.EOFException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.LongConsumer;
import java.util.stream.Stream;

/**
 * A sink that assigns whole parameters of a model, in their stored codecs.
 *
 * <p>Blocks are read straight into batches, of which a {@link BatchWindow} are in flight. The next
 * batch reuses the memory of the oldest, so a refused push ends the copy within one window. Several
 * batches can be filled side by side, each for other shards, so that a batch makes few messages.
 * For one thread; the session remains the caller's.
 */
public final class ModelWriter implements AutoCloseable {
  private static final int BATCH_BLOCKS = 512;

  /** The blocks of a parameter, which are asked for in order. */
  public interface Source {
    /** Fills the target with a block; returns the bytes that it counts as progress. */
    long read(int block, MemorySegment target) throws IOException;
  }

  /** Stores what a model is to have. */
  public interface Filling {
    /** Returns when all of it is acknowledged. */
    void run() throws IOException;
  }

  /** Most batches that are filled side by side. */
  private static final int MOST_OPEN = 8;

  /** A batch that is being filled; it has no memory before its first block. */
  private static final class OpenBatch {
    final List<BlockPayload> blocks = new ArrayList<>();
    MemorySegment memory = MemorySegment.NULL;
    long used;
    long read;
  }

  private record SentBatch(MemorySegment memory, CompletableFuture<PushResult> pushed) {}

  private final Session session;
  private final ModelHandle model;
  private final BatchWindow window;
  private final int batchBytes;
  private final LongConsumer progress;
  private final Arena arena = Arena.ofShared();
  private final Deque<SentBatch> inFlight = new ArrayDeque<>();
  private final Deque<MemorySegment> free = new ArrayDeque<>();
  private final int shards;
  private final List<OpenBatch> open;

  /**
   * A writer that allocates its batches when it first needs them.
   *
   * @param shards of the cluster, to fill batches by shard; 1 for a single batch at a time
   * @param batches most in flight; up to {@value #MOST_OPEN} − 1 more are being filled
   * @param batchBytes at least 4 MiB, the largest block
   * @param progress takes what the sources have counted for a batch, when its push ends
   */
  public ModelWriter(
      Session session,
      ModelHandle model,
      int shards,
      int batches,
      int batchBytes,
      LongConsumer progress) {
    this.session = session;
    this.model = model;
    this.shards = shards;
    this.open = Stream.generate(OpenBatch::new).limit(Math.min(shards, MOST_OPEN)).toList();
    this.window = new BatchWindow(batches);
    this.batchBytes = batchBytes;
    this.progress = progress;
  }

  /** Fills a model that is still LOADING and publishes it. If that fails, the model is deleted. */
  public static ModelHandle fill(TensorholdClient client, ModelHandle loading, Filling filling)
      throws IOException {
    try {
      filling.run();
      return client.publish(loading);
    } catch (Throwable e) {
      client.abandon(loading, e);
      throw e;
    }
  }

  /** Assigns all blocks of a parameter. */
  public void write(Parameter parameter, Source source) throws IOException {
    for (int block = 0; block < parameter.blocks(); block++) {
      long bytes = parameter.codec().bytes(parameter.dtype(), parameter.elementsIn(block));
      OpenBatch batch = open.get(parameter.shard(block, shards) % open.size());
      if (batch.used + bytes > batch.memory.byteSize() || batch.blocks.size() == BATCH_BLOCKS) {
        send(batch);
        batch.memory = free.isEmpty() ? arena.allocate(batchBytes) : free.pop();
      }
      MemorySegment target = batch.memory.asSlice(batch.used, bytes);
      batch.read += source.read(block, target);
      batch.blocks.add(new BlockPayload(parameter, block, parameter.codec(), target));
      batch.used += (bytes + 7) & ~7L;
    }
  }

  /** Assigns a parameter the values of one of its size; their blocks may differ in size. */
  public void copy(Parameter parameter, ModelSource source, Parameter from) throws IOException {
    write(parameter, blocks(parameter, source, from));
  }

  /** The blocks that {@link #copy(Parameter, ModelSource, Parameter)} assigns, with no progress. */
  public static Source blocks(Parameter parameter, ModelSource source, Parameter from) {
    long blockBytes = parameter.codec().bytes(parameter.dtype(), parameter.blockElements());
    return (block, target) -> {
      try {
        source.read(from, parameter.codec(), block * blockBytes, target.asByteBuffer());
        return 0;
      } catch (UncheckedIOException e) {
        throw e.getCause();
      }
    };
  }

  /** Assigns a parameter the bytes that a file has from an offset on. */
  public void copy(Parameter parameter, Path file, long offset) throws IOException {
    try (FileChannel source = FileChannel.open(file).position(offset)) {
      write(
          parameter,
          (_, block) -> {
            ByteBuffer target = block.asByteBuffer();
            while (target.hasRemaining()) {
              if (source.read(target) < 0) {
                throw new EOFException(file + " has become shorter");
              }
            }
            return block.byteSize();
          });
    }
  }

  private void send(OpenBatch batch) {
    if (!batch.blocks.isEmpty()) {
      long bytes = batch.read;
      long begun = System.nanoTime();
      var pushed = session.pushBlocks(model, Operation.ASSIGN, List.copyOf(batch.blocks));
      inFlight.add(new SentBatch(batch.memory, pushed));
      var _ =
          pushed.whenComplete(
              (_, _) -> {
                window.answeredAfter(Duration.ofNanos(System.nanoTime() - begun));
                progress.accept(bytes);
              });
      batch.blocks.clear();
      batch.used = 0;
      batch.read = 0;
      while (inFlight.size() >= window.batches()) {
        free.push(awaitOldest());
      }
    }
  }

  /** Waits for the oldest batch; returns its memory. */
  private MemorySegment awaitOldest() {
    SentBatch oldest = inFlight.removeFirst();
    try {
      var _ = oldest.pushed().join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof TensorholdException refused ? refused : e;
    }
    return oldest.memory();
  }

  /** Waits until all is stored. Nothing is written afterwards. */
  public void finish() {
    open.forEach(this::send);
    session.flush();
  }

  /** Cancels the pushes in flight, which releases their memory, and frees it. */
  @Override
  public void close() {
    try (arena) {
      inFlight.forEach(batch -> batch.pushed().cancel(false));
    }
  }
}
