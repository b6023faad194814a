package io.tensorhold.server.rpc.call;

import io.grpc.stub.ServerCallStreamObserver;
import java.util.function.Consumer;

/** A call that is always ready, and passes its answers to the test. */
public final class ReadyCall<M> extends ServerCallStreamObserver<M> {
  private final Consumer<M> answers;

  public ReadyCall(Consumer<M> answers) {
    this.answers = answers;
  }

  @Override
  public void onNext(M answer) {
    answers.accept(answer);
  }

  @Override
  public boolean isReady() {
    return true;
  }

  @Override
  public boolean isCancelled() {
    return false;
  }

  @Override
  public void onError(Throwable failure) {
    throw new AssertionError(failure);
  }

  @Override
  public void onCompleted() {}

  @Override
  public void request(int count) {}

  @Override
  public void setOnReadyHandler(Runnable handler) {}

  @Override
  public void setOnCancelHandler(Runnable handler) {}

  @Override
  public void setOnCloseHandler(Runnable handler) {}

  @Override
  public void setCompression(String name) {}

  @Override
  public void setMessageCompression(boolean on) {}

  @Override
  public void disableAutoInboundFlowControl() {}

  @Override
  public void disableAutoRequest() {}
}
