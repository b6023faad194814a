package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Clients of http.listen that take much, or little, or send what nobody has asked for. */
@ExtendWith(SharedServer.class)
class HttpClientsTest {
  private static final HttpClient HTTP =
      HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build();

  private final List<Socket> open = new ArrayList<>();

  @AfterEach
  void close() throws IOException {
    for (Socket one : open) {
      one.close();
    }
  }

  /** A connection from an address of this host, with what it has sent. */
  private Socket send(String from, String text) throws IOException {
    int port = Integer.parseInt(SharedServer.http().split(":", 2)[1]);
    Socket socket = new Socket();
    open.add(socket);
    socket.setReceiveBufferSize(16 << 10);
    socket.setSoTimeout(60_000);
    socket.bind(new InetSocketAddress(from, 0));
    socket.connect(new InetSocketAddress(InetAddress.getLoopbackAddress(), port));
    socket.getOutputStream().write(text.getBytes(StandardCharsets.ISO_8859_1));
    return socket;
  }

  private static String line(Socket socket) throws IOException {
    StringBuilder line = new StringBuilder();
    InputStream in = socket.getInputStream();
    for (int one = in.read(); one >= 0 && one != '\r'; one = in.read()) {
      line.append((char) one);
    }
    return line.toString();
  }

  private static java.net.http.HttpResponse<byte[]> get(String path) throws Exception {
    HttpRequest request =
        HttpRequest.newBuilder(URI.create("http://" + SharedServer.http() + path))
            .timeout(Duration.ofSeconds(20))
            .build();
    return HTTP.send(request, BodyHandlers.ofByteArray());
  }

  @Test
  @Tag("long")
  void slowDownloadsLeaveRoomForOthers() throws Exception {
    ModelHandle model =
        SharedServer.client()
            .create(
                ModelSpec.newBuilder()
                    .setName("large")
                    .addParameters(
                        ParameterSpec.newBuilder()
                            .setName("w")
                            .setDtype(DType.F32)
                            .addDims(16 << 20))
                    .build());
    var whole = get("/large/resolve/main/model.safetensors");
    assertThat(whole.body()).hasSizeGreaterThan((int) model.parameter("w").bytes());
    String download = "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n".formatted(whole.uri().getPath());
    Socket slow = send("127.0.0.2", download);
    for (int i = 0; i < 40; i++) {
      assertThat(line(send("127.0.0.2", download))).isEqualTo("HTTP/1.1 200 OK");
    }
    assertThat(get("/large/resolve/main/model.safetensors").body()).isEqualTo(whole.body());
    InputStream in = slow.getInputStream();
    assertThat(in.readNBytes(whole.body().length)).hasSize(whole.body().length);
  }

  @Test
  void requestsMayComeInParts() throws Exception {
    Socket slow = send("127.0.0.1", "GET /livez HT");
    assertThat(get("/livez").statusCode()).isEqualTo(200); // by now the server has seen that
    slow.getOutputStream().write("TP/1.1\r\nHost: loc".getBytes(StandardCharsets.US_ASCII));
    assertThat(get("/livez").statusCode()).isEqualTo(200);
    slow.getOutputStream().write("alhost\r\n\r\n".getBytes(StandardCharsets.US_ASCII));
    assertThat(line(slow)).isEqualTo("HTTP/1.1 200 OK");
  }

  @Test
  void bodiesAreReadWhenTheyAreNeeded() throws Exception {
    String form = "POST /console/do HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n%s\r\n";
    Socket large = send("127.0.0.1", form.formatted(1 << 30, ""));
    assertThat(line(large)).startsWith("HTTP/1.1 413 ");
    Socket asks = send("127.0.0.1", form.formatted(8, "Expect: 100-continue\r\n"));
    assertThat(line(asks)).startsWith("HTTP/1.1 100 ");
    asks.getOutputStream().write("action=x".getBytes(StandardCharsets.US_ASCII));
    asks.getInputStream().skipNBytes(3);
    assertThat(line(asks)).startsWith("HTTP/1.1 403 ");
    String first = "GET /livez HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc";
    String next = "GET /x HTTP/1.1\r\nConnection: close\r\n\r\n";
    Socket two = send("127.0.0.1", first + next);
    assertThat(new String(two.getInputStream().readAllBytes(), StandardCharsets.UTF_8))
        .contains("HTTP/1.1 200 ", "HTTP/1.1 404 ");
  }

  /** Two slashes at the beginning of a Location are another host's address. */
  @Test
  void aModelsNameDoesNotSendDownloadsElsewhere() throws Exception {
    ParameterSpec.Builder tensor =
        ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(3);
    var _ =
        SharedServer.client()
            .create(ModelSpec.newBuilder().setName("/pages.example").addParameters(tensor).build());
    String file = "GET //pages.example/resolve/main/model.safetensors HTTP/1.1\r\n";
    Socket socket = send("127.0.0.1", file + "Connection: close\r\n\r\n");
    String answer = new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(answer).startsWith("HTTP/1.1 307 ").containsIgnoringCase("location: /%2Fpages");
    String pinned = answer.replaceAll("(?is).*location: (\\S+).*", "$1");
    assertThat(get(pinned).statusCode()).isEqualTo(200);
  }

  @Test
  void anOpenServerIsNotReadUnderTheNameOfAnotherSite() throws Exception {
    String list = "GET /api/models HTTP/1.1\r\nHost: %s\r\n\r\n";
    assertThat(line(send("127.0.0.1", list.formatted("pages.example:7080")))).contains(" 403 ");
    assertThat(line(send("127.0.0.1", list.formatted("tensorhold.ml.svc")))).contains(" 200 ");
  }

  @Test
  void aRequestThatIsNoneGetsAnAnswer() throws Exception {
    String close = " HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    assertThat(line(send("127.0.0.1", "OPTIONS *" + close))).contains(" 404 ");
    assertThat(line(send("127.0.0.1", "GET /console/model?model=%zz" + close))).contains(" 400 ");
    assertThat(line(send("127.0.0.1", "GET /%zz" + close))).contains(" 400 ");
    String form = "POST /console/do HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n%zz";
    assertThat(line(send("127.0.0.1", form))).contains(" 400 ");
  }

  /** Some bytes of a head become a hundred of the heap, before any token is looked at. */
  @Test
  void headsOfManyPartsAreRefused() throws Exception {
    String get = "GET %s HTTP/1.1\r\n%s\r\n";
    assertThat(line(send("127.0.0.1", get.formatted("/livez", "a:b\r\n".repeat(100)))))
        .contains(" 200 ");
    for (String head :
        List.of(
            get.formatted("/livez", "a:b\r\n".repeat(101)),
            get.formatted("/a".repeat(300), ""),
            get.formatted("/livez?" + "a&".repeat(300), ""))) {
      assertThat(line(send("127.0.0.1", head))).contains(" 400 ");
    }
  }

  @Test
  void onlySomeRequestsMayWaitBehindAnother() throws Exception {
    String get = "GET /livez HTTP/1.1\r\n\r\n";
    String last = "GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n";
    assertThat(answers(send("127.0.0.1", get.repeat(15) + last))).isEqualTo(16);
    assertThat(answers(send("127.0.0.1", get.repeat(200) + last))).isLessThan(100);
  }

  private static long answers(Socket socket) throws IOException {
    String all = new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    return all.lines().filter(line -> line.startsWith("HTTP/1.1 200 ")).count();
  }

  @Test
  void aBodyMayComeInChunksOfAnySize() throws Exception {
    StringBuilder form = new StringBuilder("POST /console/do HTTP/1.1\r\nConnection: close\r\n");
    form.append("X-Tensorhold-Console: 1\r\nTransfer-Encoding: chunked\r\n\r\n");
    String action = "0123456789".repeat(100) + "x".repeat(2500) + "end";
    String before = "a=" + "1".repeat(15_000) + "&action=";
    for (String chunk : (before + action).splitWithDelimiters("x+|.", 0)) {
      if (!chunk.isEmpty()) {
        form.append("%x\r\n%s\r\n".formatted(chunk.length(), chunk));
      }
    }
    Socket socket = send("127.0.0.1", form + "0\r\n\r\n");
    assertThat(new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8))
        .contains(action);
  }
}
