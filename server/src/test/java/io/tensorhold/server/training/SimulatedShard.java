package io.tensorhold.server.training;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import org.jspecify.annotations.Nullable;

/**
 * A shard without threads, network or clock: entries wait in a queue until the test commits them,
 * or loses them with their leader. The machine is the real one.
 */
public final class SimulatedShard implements PushSink, Roster, AutoCloseable {
  private record InFlight(
      StepPart stepPart, Push push, LogEntry entry, CompletableFuture<PushAck> done) {}

  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private final ShardStore store;
  public final ShardState state;
  private final ArrayDeque<InFlight> inFlight = new ArrayDeque<>();
  private final BiConsumer<StepPart, Push> applied;
  private final Set<ParameterRecord> registered = new java.util.HashSet<>();
  public final Map<Integer, WorkerSession> live = new HashMap<>();
  public final Set<Integer> gone = new HashSet<>();
  public long lastKnownSession = Long.MAX_VALUE;
  public long term = 1;
  public long nanos;
  public boolean damaged;

  /** Entries of steps that changed nothing. */
  public int refused;

  /** Runs before an entry's future is returned: the overlay has answered by then. */
  public Runnable afterAppend = () -> {};

  private long index;

  public SimulatedShard(Path folder, BiConsumer<StepPart, Push> applied) {
    store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
    state = new ShardState(0, store, () -> 128 << 20, Kernels.best());
    this.applied = applied;
  }

  @Override
  public CompletableFuture<PushAck> append(
      long term,
      long model,
      @Nullable StepPart stepPart,
      Push push,
      Set<ParameterRecord> parameters) {
    for (ParameterRecord parameter : parameters) {
      if (registered.add(parameter)) {
        command(EntryFormat.register(parameter));
      }
    }
    InFlight entry =
        new InFlight(stepPart, push, LogEntry.of(stepPart, push), new CompletableFuture<>());
    inFlight.add(entry);
    afterAppend.run();
    return entry.done;
  }

  public Outcome command(byte[] command) {
    byte[] entry = EntryFormat.of(List.of(command));
    return Outcome.of(state.apply(term, index++, List.of(ByteBuffer.wrap(entry)))[0]);
  }

  public boolean idle() {
    return inFlight.isEmpty();
  }

  /** Commits and answers the oldest entry; {@code answered}: the leader lives to say so. */
  public void commit(boolean answered) {
    InFlight entry = inFlight.remove();
    Outcome outcome = Outcome.of(state.apply(term, index, entry.entry.pieces())[0]);
    entry.entry.release();
    if (outcome == Outcome.APPLIED) {
      applied.accept(entry.stepPart, entry.push);
    } else {
      refused++;
    }
    long at = index++;
    if (!answered) {
      entry.done.completeExceptionally(lost());
      return;
    }
    try {
      entry.done.complete(PushAck.of(outcome, at, term));
    } catch (Refusal refused) {
      entry.done.completeExceptionally(refused);
    }
  }

  /** The leader dies: some of what it sent is committed all the same, nobody is told. */
  public void failOver(int committed) {
    for (int i = 0; i < committed && !inFlight.isEmpty(); i++) {
      commit(false);
    }
    while (!inFlight.isEmpty()) {
      InFlight entry = inFlight.remove();
      entry.entry.release();
      entry.done.completeExceptionally(lost());
    }
    term++;
  }

  public static Refusal lost() {
    return new Refusal(Reason.NOT_LEADER, "the leader is gone");
  }

  @Override
  public Outcome objection(StepPart stepPart, Push push) {
    return state.rejection(push, stepPart);
  }

  @Override
  public ShardState state() {
    if (damaged) {
      throw new Refusal(Reason.UNAVAILABLE, "the replica is damaged");
    }
    return state;
  }

  @Override
  public Map<Integer, WorkerSession> of(long modelId) {
    return live;
  }

  @Override
  public Set<Integer> gone(long modelId, boolean lost, long patience) {
    return gone;
  }

  @Override
  public boolean knows(long session) {
    return session <= lastKnownSession;
  }

  @Override
  public boolean ended(long session) {
    return live.values().stream().noneMatch(worker -> worker.getSession() == session);
  }

  @Override
  public void close() {
    state.close();
    store.close();
    rocks.close();
  }
}
