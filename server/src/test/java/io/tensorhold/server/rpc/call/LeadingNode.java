package io.tensorhold.server.rpc.call;

import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.ShardState;
import java.lang.reflect.Proxy;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.LongSupplier;
import java.util.function.Supplier;

/** A server that leads a shard, as far as reading it goes. */
public final class LeadingNode {
  private LeadingNode() {}

  public static ClusterLogs of(Supplier<ShardState> replica, LongSupplier term) {
    ShardLog log =
        stub(
            ShardLog.class,
            method ->
                switch (method) {
                  case "state" -> replica.get();
                  case "leadership" -> new Leadership(true, "me", term.getAsLong(), "leader");
                  case "fence" -> CompletableFuture.completedFuture(null);
                  default -> throw new UnsupportedOperationException(method);
                });
    return stub(ClusterLogs.class, _ -> log);
  }

  private static <T> T stub(Class<T> type, Function<String, ?> results) {
    return type.cast(
        Proxy.newProxyInstance(
            type.getClassLoader(),
            new Class<?>[] {type},
            (_, method, _) -> results.apply(method.getName())));
  }
}
