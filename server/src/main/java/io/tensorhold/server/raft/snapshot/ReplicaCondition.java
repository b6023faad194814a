package io.tensorhold.server.raft.snapshot;

/** Whether a server's replica of a shard can be relied on while another one is deleted. */
public enum ReplicaCondition {
  /** It is intact, and follows its log. */
  WORKS,

  /** It is intact and waits for space, for which it may give up its database. */
  WAITS,

  /** It is damaged, is not there, or waits for a copy. */
  UNFIT
}
