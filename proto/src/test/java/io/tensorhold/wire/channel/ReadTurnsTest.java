package io.tensorhold.wire.channel;

import static org.assertj.core.api.Assertions.assertThat;

import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import io.tensorhold.wire.channel.ReadTurns.Turn;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

class ReadTurnsTest {
  private final ReadTurns turns = new ReadTurns(100);
  private final List<String> woken = new ArrayList<>();

  private Turn begin(String address, long needed) {
    Turn turn = new Turn(address, () -> woken.add(address));
    turns.read(turn, 1, needed, 0);
    return turn;
  }

  @Test
  void connectionsAreReadInOrderAndOneAddressHasHalf() {
    List<Turn> all =
        List.of(begin("a", 999), begin("a", 9), begin("b", 30), begin("c", 30), begin("d", 9));
    assertThat(all).map(Turn::isWaiting).containsExactly(false, true, false, true, true);
    turns.leave(all.getFirst(), 0);
    assertThat(woken).containsExactly("a", "c", "d");
  }

  @Test
  void oneThatStallsHoldsNobodyUpAndKeepsItsPlace() {
    Turn first = begin("a", 50);
    Turn second = begin("a", 50);
    long later = ReadTurns.PROGRESS_MILLIS + 1;
    turns.assign(later);
    assertThat(second.isWaiting()).isFalse();
    turns.read(first, ReadTurns.PROGRESS_BYTES, 50, later);
    assertThat(List.of(first, second)).map(Turn::isWaiting).containsExactly(false, true);
    turns.openAll(later);
    assertThat(second.isWaiting()).isFalse();
  }

  @Test
  void messagesAreFollowedThroughFramesOfAnySize() {
    ByteBuf all = Unpooled.buffer().writeByte(1).writeInt(300).writeZero(300);
    all.writeByte(0).writeInt(0).writeByte(0).writeInt(70_000).writeZero(7);
    for (int frame = 1; frame <= all.writerIndex(); frame++) {
      PartialMessages messages = new PartialMessages();
      for (int at = 0; at < all.writerIndex(); at += frame) {
        ByteBuf data = all.slice(at, Math.min(frame, all.writerIndex() - at));
        messages.add(1, data);
        messages.add(3, data);
      }
      messages.end(1);
      assertThat(List.of(messages.received(), messages.announced())).containsExactly(7L, 70_000L);
    }
  }
}
