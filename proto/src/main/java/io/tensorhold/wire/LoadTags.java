package io.tensorhold.wire;

/** Tags that loads set, and that servers and backups know by their names. */
public final class LoadTags {
  /**
   * The tag that a model has while its present state may be a part of one checkpoint and a part of
   * another. A load sets it before its first push and deletes it after its last, so it outlasts a
   * load that is killed.
   */
  public static final String UNFINISHED = "unfinished-load";

  /** Begins the label of a load's worker. While it has a model alone, other pushes have to wait. */
  public static final String WORKER_LABEL = "load ";

  private LoadTags() {}
}
