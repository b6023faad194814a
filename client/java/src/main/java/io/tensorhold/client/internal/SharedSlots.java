package io.tensorhold.client.internal;

import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.ShareMemoryRequest;
import io.tensorhold.proto.v1.ShareMemoryResponse;
import io.tensorhold.wire.SharedMemory;
import io.tensorhold.wire.WireLimits;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * Memory shared with a server on this host, divided into slots: a payload in a slot need not pass
 * through a socket. Thread-safe.
 *
 * <p>The sharing begins when a slot is first requested, and again after it was lost. A payload that
 * gets no slot takes the socket.
 *
 * <p>A slot is free again when the server has answered the request that named it. If a request ends
 * without an answer, its slot is lost, since the server may still read or write there. Once {@value
 * #MOST_LOST_CHUNKS} of {@value #CHUNKS} chunks are lost, other memory is shared instead, and this
 * one is unmapped when its last used slot is free.
 */
public final class SharedSlots implements AutoCloseable {
  /** Most bytes of a slot; the memory has space for the three that a pull uses. */
  public static final int SLOT_BYTES = WireLimits.PULL_EACH_BYTES;

  /** Clients that are created while this is false share no memory: for processes with many. */
  public static final ScopedValue<Boolean> WANTED = ScopedValue.newInstance();

  /** A smaller payload is as fast over the socket. */
  private static final int LEAST_BYTES = 16 << 10;

  /** The unit of allocation. */
  private static final int CHUNK_BYTES = 256 << 10;

  private static final int CHUNKS = Long.SIZE;
  private static final int MOST_LOST_CHUNKS = 16;
  private static final long PAUSE_NANOS = 1_000_000_000;

  private final ManagedChannel channel;
  private @Nullable Sharing current;
  private long begun = System.nanoTime() - PAUSE_NANOS;
  private boolean refused;

  public SharedSlots(ManagedChannel channel, boolean wanted) {
    this.refused = !wanted;
    this.channel = channel;
  }

  /** Whether payloads of this size go into slots. */
  public static boolean fits(long bytes) {
    return bytes >= LEAST_BYTES && bytes <= SLOT_BYTES;
  }

  /**
   * Allocates a slot for a payload; null if none is free.
   *
   * @param another whether the caller holds one already: half of the memory is reserved for callers
   *     without
   */
  public synchronized @Nullable Slot take(long bytes, boolean another) {
    if (!fits(bytes) || !ready()) {
      return null;
    }
    Sharing sharing = Objects.requireNonNull(current);
    int chunks = (int) Math.ceilDiv(bytes, CHUNK_BYTES);
    if (another && Long.bitCount(sharing.taken) + chunks > CHUNKS / 2) {
      return null;
    }
    long slot = (1L << chunks) - 1;
    for (int first = 0; first + chunks <= CHUNKS; first++) { // from the front, which caches have
      if ((sharing.taken & slot << first) == 0) {
        sharing.taken |= slot << first;
        return new Slot(sharing, first, slot << first, (int) bytes);
      }
    }
    return null;
  }

  /** Whether memory is shared; if not, sharing is started, at most once a second. */
  public synchronized boolean ready() {
    if (current == null && !refused && System.nanoTime() - begun >= PAUSE_NANOS) {
      begun = System.nanoTime();
      Thread.ofVirtual().name("share-memory").start(() -> new Sharing().begin());
    }
    return current != null;
  }

  /** Puts new memory into use; false if this is closed. */
  private synchronized boolean ready(Sharing sharing) {
    current = refused ? null : sharing;
    return !refused;
  }

  /** Ends the sharing for good. */
  @Override
  public void close() {
    Sharing last;
    synchronized (this) {
      refused = true;
      last = current;
    }
    if (last != null) {
      last.end();
    }
  }

  /** Allocates no more slots there; those in use remain. */
  private synchronized void leave(Sharing sharing, boolean forGood) {
    refused |= forGood;
    if (current == sharing) {
      current = null;
    }
  }

  /** A slot in use by one request. */
  public final class Slot {
    private final Sharing sharing;
    private final long offset;
    private final long chunks;
    private final int bytes;

    private Slot(Sharing sharing, int first, long chunks, int bytes) {
      this.sharing = sharing;
      this.offset = (long) first * CHUNK_BYTES;
      this.chunks = chunks;
      this.bytes = bytes;
    }

    /** Its name in a request. */
    public Room name() {
      return Room.newBuilder().setMemory(sharing.number).setOffset(offset).setBytes(bytes).build();
    }

    public MemorySegment memory() {
      return sharing.memory.asSlice(offset, bytes);
    }

    /** Frees it: the server has answered and no longer accesses it. */
    public void free() {
      end(false);
    }

    /** Gives it up: there was no answer, so the server may still access it. */
    public void lose() {
      end(true);
    }

    private void end(boolean lost) {
      boolean unused;
      synchronized (SharedSlots.this) {
        if (lost) {
          sharing.lost |= chunks;
        } else {
          sharing.taken &= ~chunks;
        }
        if (current == sharing && Long.bitCount(sharing.lost) >= MOST_LOST_CHUNKS) {
          current = null;
        }
        unused = current != sharing && sharing.taken == sharing.lost;
      }
      if (unused) {
        sharing.end();
      }
    }
  }

  /** One shared memory, which the server knows by a number. */
  private final class Sharing implements StreamObserver<ShareMemoryResponse> {
    private final String name = SharedMemory.newName();
    private long taken;
    private long lost;
    private MemorySegment memory = MemorySegment.NULL;
    private @Nullable StreamObserver<ShareMemoryRequest> call;
    private long number;
    private boolean ended;

    void begin() {
      try {
        memory = SharedMemory.create(name, CHUNKS * CHUNK_BYTES);
      } catch (IOException e) { // not Linux, or no memory for it
        leave(this, true);
        return;
      }
      call = ClusterGrpc.newStub(channel).shareMemory(this);
      call.onNext(
          ShareMemoryRequest.newBuilder().setName(name).setBytes(CHUNKS * CHUNK_BYTES).build());
    }

    @Override
    public void onNext(ShareMemoryResponse answer) {
      number = answer.getMemory();
      if (!ready(this)) {
        end();
      }
    }

    @Override
    public void onError(Throwable error) {
      over();
      SharedMemory.delete(name);
      Status status = Status.fromThrowable(error);
      boolean mayWorkLater =
          status.getCause() instanceof IOException
              || status.getCode() == Status.Code.UNAVAILABLE
              || status.getCode() == Status.Code.CANCELLED;
      leave(this, !mayWorkLater);
    }

    @Override
    public void onCompleted() {
      over();
      leave(this, false);
    }

    void end() {
      leave(this, false);
      StreamObserver<ShareMemoryRequest> open = call;
      if (open != null && over()) {
        open.onCompleted();
      }
    }

    /** Whether the stream was open until now. */
    private synchronized boolean over() {
      boolean open = !ended;
      ended = true;
      return open;
    }
  }
}
