package io.tensorhold.server.rpc.pull;

import com.google.protobuf.Message;
import com.google.rpc.Status;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import java.util.concurrent.CompletableFuture;

/**
 * One pull of a {@link PullStream}, which calls the methods in this order.
 *
 * @param <H> headers of the responses
 */
interface Pull<H extends Message> {
  /** When it came, as {@link System#nanoTime} has it. */
  long begun();

  /** Whether it is little work to check and answer it, as far as can be seen at once. */
  boolean small();

  /** Has one thread read it: waking a second one costs more than a quick response. */
  default void readInOneThread() {}

  /** Completes when this server's catalog has caught up to the request. */
  CompletableFuture<Void> caughtUp();

  /** Checks the request; completes when the replicas are fresh enough to answer. */
  CompletableFuture<Void> fresh();

  /** Bytes that the response has at most, about; 0 if its payload goes to shared memory. */
  long bytes();

  /** Reads the response. */
  Response<H> response();

  /** The response to a request that was refused. */
  H refusal(Status why);
}
