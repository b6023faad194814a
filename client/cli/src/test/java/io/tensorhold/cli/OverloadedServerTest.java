package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.netty.handler.codec.http2.Http2CodecUtil;
import io.netty.handler.codec.http2.Http2Error;
import io.netty.handler.codec.http2.Http2FrameTypes;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Operation;
import java.io.DataInputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * A proxy ends connections as a server does whose memory for requests is used up, in place of the
 * acknowledgement of a push. Real load does that too rarely for a test.
 */
@Tag("long")
class OverloadedServerTest {
  private static final int ELEMENTS = 1 << 16;

  private final AtomicInteger toClose = new AtomicInteger(2);

  @Test
  void pushIsRetriedAndAppliedOnce(@TempDir Path data) throws IOException {
    try (ServerSocket proxy = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      String address = "127.0.0.1:" + proxy.getLocalPort();
      try (LocalServer server = LocalServer.behind(address, data)) {
        Thread.ofVirtual().start(() -> forward(proxy, server.address()));
        try (TensorholdClient client = TensorholdClient.connect(address);
            Session session = client.openSession("overloaded")) {
          var spec = AccessTest.model("m").toBuilder();
          spec.getParametersBuilder(0).setDims(0, ELEMENTS);
          Parameter w = client.create(spec.build()).parameter("w");
          float[] ones = new float[ELEMENTS];
          Arrays.fill(ones, 1);
          var _ = session.push(w, Operation.ADD, Codec.F32, MemorySegment.ofArray(ones)).join();
          assertThat(toClose).hasNegativeValue();
          assertThat(client.pullFloats(w)).isEqualTo(ones);
        }
      }
    }
  }

  private void forward(ServerSocket proxy, String address) {
    int port = Integer.parseInt(address.substring(address.indexOf(':') + 1));
    try {
      while (true) {
        Socket client = proxy.accept();
        Socket server = new Socket(InetAddress.getLoopbackAddress(), port);
        AtomicLong sent = new AtomicLong();
        Thread.ofVirtual().start(() -> copyRequests(client, server, sent));
        Thread.ofVirtual().start(() -> copyAnswers(server, client, sent));
      }
    } catch (IOException closed) {
      // The test has ended.
    }
  }

  private static void copyRequests(Socket client, Socket server, AtomicLong sent) {
    byte[] buffer = new byte[1 << 16];
    try (client;
        server) {
      for (int n = 0; n >= 0; n = client.getInputStream().read(buffer)) {
        sent.addAndGet(n);
        server.getOutputStream().write(buffer, 0, n);
      }
    } catch (IOException closed) {
      // The other side is closed, too.
    }
  }

  private void copyAnswers(Socket server, Socket client, AtomicLong sent) {
    byte[] head = new byte[Http2CodecUtil.FRAME_HEADER_LENGTH];
    try {
      DataInputStream in = new DataInputStream(server.getInputStream());
      OutputStream out = client.getOutputStream();
      while (true) {
        in.readFully(head);
        boolean pushed = sent.get() > Float.BYTES * ELEMENTS;
        if (pushed && head[3] == Http2FrameTypes.DATA && toClose.getAndDecrement() > 0) {
          out.write(goAway());
          client.shutdownOutput();
          return;
        }
        out.write(head);
        out.write(in.readNBytes(ByteBuffer.wrap(head).getInt() >>> 8));
      }
    } catch (IOException closed) {
      // The thread of the requests closes both sockets.
    }
  }

  private static byte[] goAway() {
    return ByteBuffer.allocate(Http2CodecUtil.FRAME_HEADER_LENGTH + 8)
        .putInt((8 << 8) | Http2FrameTypes.GO_AWAY)
        .position(Http2CodecUtil.FRAME_HEADER_LENGTH)
        .putInt(Integer.MAX_VALUE) // any stream may have been processed
        .putInt((int) Http2Error.ENHANCE_YOUR_CALM.code())
        .array();
  }
}
