package io.tensorhold.server.rpc.call;

/** Limits that all calls of one caller share. */
public interface CallerLimits {
  /** Counts bytes in flight; fewer if negative. */
  void addInFlight(long more);

  /** Whether no more may be sent now; {@code then} runs when it is time to ask again. */
  boolean mustWait(Runnable then);
}
