package io.tensorhold.server.shard.metadata;

/**
 * State of a model on one shard when a version was sealed.
 *
 * @param index of the log entry that sealed it
 * @param steps of the model as in the state record (docs/formats.md); empty if it had none
 * @param comparing whether assigning the weights that a block or row has is no change, as long as
 *     this is the latest version
 */
@SuppressWarnings("ArrayRecordComponent") // never changed
public record SealedVersion(long index, byte[] steps, boolean comparing) {}
