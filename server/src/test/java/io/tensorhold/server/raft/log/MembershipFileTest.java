package io.tensorhold.server.raft.log;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftConfigurationProto;
import org.apache.ratis.protocol.RaftPeer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The members of a group changed while one of them was being mended. */
class MembershipFileTest {
  @TempDir private Path folder;

  private static byte[] membersAt(long index) {
    return LogEntryProto.newBuilder()
        .setIndex(index)
        .setConfigurationEntry(RaftConfigurationProto.getDefaultInstance())
        .build()
        .toByteArray();
  }

  private GroupLog log() {
    return new GroupLog(folder);
  }

  private Path file() {
    return log().members();
  }

  @BeforeEach
  void membersOfBefore() throws IOException {
    Files.createDirectories(log().segments());
    Files.write(file(), membersAt(10));
  }

  @Test
  void laterMembersAreTaken() throws IOException {
    new MembershipFile(membersAt(9)).adopt(log());
    assertThat(file()).hasBinaryContent(membersAt(10));
    new MembershipFile(membersAt(20)).adopt(log());
    assertThat(file()).hasBinaryContent(membersAt(20));
  }

  /** Each purge of the log writes them first. */
  @Test
  void damagedFileIsReplaced() throws IOException {
    Files.write(file(), new byte[64]);
    new MembershipFile(membersAt(9)).write(log());
    assertThat(file()).hasBinaryContent(membersAt(9));
  }

  /** What its entries say comes after the file. */
  @Test
  void logThatIsKeptSaysWhoTheMembersAre() throws IOException {
    Files.createFile(log().openSegment(15));
    new MembershipFile(membersAt(20)).adopt(log());
    assertThat(file()).hasBinaryContent(membersAt(10));
  }

  @Test
  void serverIsAloneUnlessAnotherOneIsOrWasAMember() throws IOException {
    RaftPeer me = RaftPeer.newBuilder().setId("me").build();
    assertThat(MembershipFile.of(me).hasOnly("me")).isTrue();
    assertThat(MembershipFile.of(me).hasOnly("other")).isFalse();
    RaftConfigurationProto joint =
        RaftConfigurationProto.newBuilder()
            .addPeers(me.getRaftPeerProto())
            .addOldPeers(me.getRaftPeerProto())
            .build();
    byte[] changing = LogEntryProto.newBuilder().setConfigurationEntry(joint).build().toByteArray();
    assertThat(new MembershipFile(changing).hasOnly("me")).isFalse();
  }
}
