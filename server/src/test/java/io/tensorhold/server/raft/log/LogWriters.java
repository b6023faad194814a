package io.tensorhold.server.raft.log;

import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;

/** The threads with which Ratis writes logs. */
public final class LogWriters {
  private LogWriters() {}

  /** An entry with an external payload, as they are given one. */
  public static LogEntryProto entry(long term, long index, ByteString payload) {
    return LogEntryProto.newBuilder()
        .setTerm(term)
        .setIndex(index)
        .setStateMachineLogEntry(
            StateMachineLogEntryProto.newBuilder()
                .setLogData(PayloadReference.to(payload).toByteString())
                .setStateMachineEntry(
                    StateMachineEntryProto.newBuilder().setStateMachineData(payload)))
        .build();
  }

  /** Has a member's run something after each fsync. */
  public static void afterSync(RaftServer.Division member, Runnable work)
      throws ReflectiveOperationException {
    RatisField field = RatisField.ofLogWorker(member, "submitUpdateCommitEvent");
    Runnable commit = (Runnable) field.value();
    Runnable both =
        () -> {
          commit.run();
          work.run();
        };
    field.set(both);
  }
}
