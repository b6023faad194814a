package io.tensorhold.server.store;

import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;

/**
 * How far the MANIFEST of a database that was open must reach; see {@link ClosedDatabase}. Every
 * flush but the first replaces the state record, and so has a higher sequence number.
 *
 * @param sequence the highest of its table files; −1 if it had none
 */
record ManifestEnd(long sequence) {
  static ManifestEnd of(RocksDB open) {
    var files = open.getLiveFilesMetaData().stream();
    return new ManifestEnd(files.mapToLong(LiveFileMetaData::largestSeqno).max().orElse(-1));
  }

  /** Whether a database that has just read its MANIFEST has all that it had. */
  boolean isReachedBy(RocksDB opened) {
    return sequence < 0
        || (opened.getLatestSequenceNumber() >= sequence
            && !opened.getLiveFilesMetaData().isEmpty());
  }

  static RocksDBException early() {
    return new RocksDBException(
        new Status(Status.Code.Corruption, Status.SubCode.None, "the MANIFEST ends early"));
  }
}
