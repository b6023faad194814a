package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.GgufWriter;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.wire.LoadTags;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Models as repositories: what the libraries of Hugging Face ask for, and what they rely on. */
@ExtendWith(SharedServer.class)
class HubTest {
  private static final byte[] CONFIG = "{\"hidden_size\": 8}".getBytes(StandardCharsets.UTF_8);
  private static final HttpClient HTTP =
      HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build();
  private static final TensorholdClient client = SharedServer.client();

  /** Where no block is sent from the memory of a server. */
  private static String remote;

  private static AutoCloseable listening;

  @BeforeAll
  static void listen(@TempDir Path uploads) throws Exception {
    int port = LocalCluster.freePort();
    remote = "127.0.0.1:" + port;
    listening = LocalServer.listenBeside(SharedServer.address(), port, uploads, () -> 0);
  }

  @AfterAll
  static void stop() throws Exception {
    listening.close();
  }

  /** Tensors of some blocks each, in dtypes and codecs of all kinds, and a file beside them. */
  private static ModelHandle create(String name, AliasSpec... aliases) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder()
            .setName(name)
            .putMetadata("format", "pt")
            .addAllAliases(Arrays.asList(aliases));
    spec.addParameters(tensor("embeddings", DType.F32, 40, 1000).setBlockElements(4096));
    spec.addParameters(
        tensor("dense", DType.F32, 64, 64).setCodecValue(Codec.Q8_0.id()).setBlockElements(1024));
    spec.addParameters(tensor("half", DType.BF16, 3, 301).setBlockElements(256));
    spec.addParameters(tensor("scalar", DType.F32));
    spec.addParameters(tensor("position_ids", DType.I64, 513));
    spec.addParameters(tensor("config.json", DType.U8, CONFIG.length).setAttachment(true));
    ModelHandle model = client.create(spec.build());
    try (Session session = client.openSession("hub")) {
      for (Parameter parameter : model.parameters()) {
        push(session, parameter, 1);
      }
      var _ =
          session.push(
              model.attachments().get("config.json"),
              Operation.ASSIGN,
              Codec.RAW,
              MemorySegment.ofArray(CONFIG));
      session.flush();
    }
    var listed = client.list(name, false).getFirst();
    assertThat(listed.getParameters()).isEqualTo(5); // files are none of its tensors
    assertThat(listed.getElements())
        .isEqualTo(model.parameters().stream().mapToLong(Parameter::elements).sum());
    return model;
  }

  private static ParameterSpec.Builder tensor(String name, DType dtype, long... dims) {
    ParameterSpec.Builder spec = ParameterSpec.newBuilder().setName(name).setDtype(dtype);
    Arrays.stream(dims).forEach(spec::addDims);
    return spec;
  }

  private static void push(Session session, Parameter parameter, int seed) {
    Codec codec = Codec.nativeOf(parameter.dtype());
    Random random = new Random(seed);
    if (codec == Codec.RAW) {
      byte[] bytes = new byte[(int) parameter.bytes(codec)];
      random.nextBytes(bytes);
      var _ = session.push(parameter, Operation.ASSIGN, codec, MemorySegment.ofArray(bytes));
      return;
    }
    float[] values = new float[(int) parameter.elements()];
    for (int i = 0; i < values.length; i++) {
      values[i] = random.nextFloat();
    }
    var _ = session.push(parameter, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values));
  }

  private static HttpResponse<byte[]> get(String path, String... headers) throws Exception {
    return getFrom(SharedServer.http(), path, headers);
  }

  private static HttpResponse<byte[]> getFrom(String server, String path, String... headers)
      throws Exception {
    HttpRequest.Builder request =
        HttpRequest.newBuilder(URI.create("http://" + server + path))
            .timeout(Duration.ofMinutes(2));
    if (headers.length > 0) {
      request.headers(headers);
    }
    return HTTP.send(request.build(), HttpResponse.BodyHandlers.ofByteArray());
  }

  private static JsonNode json(String path) throws Exception {
    return new ObjectMapper().readTree(get(path).body());
  }

  private static String error(HttpResponse<?> response) {
    return response.statusCode() + " " + response.headers().firstValue("X-Error-Code").orElse("");
  }

  @Test
  void filesAreThoseOfAnExport(@TempDir Path folder) throws Exception {
    ModelHandle model = create("team/bert");
    new ModelExporter(client.reader(Duration.ZERO).source(model), bytes -> {})
        .write(folder, 1L << 40);
    byte[] weights = Files.readAllBytes(folder.resolve("model.safetensors"));

    HttpResponse<byte[]> all = get("/team/bert/resolve/main/model.safetensors");
    assertThat(all.body()).isEqualTo(weights);
    assertThat(get("/team/bert/resolve/main/config.json").body()).isEqualTo(CONFIG);
    assertThat(get("/team/bert/%72esolve/main/config.json").body()).isEqualTo(CONFIG);

    String pinned = all.uri().getPath(); // one state, whatever happens meanwhile
    assertThat(pinned).matches("/team/bert/resolve/[0-9a-f]{40}/model.safetensors");
    Random random = new Random(7);
    for (int i = 0; i < 40; i++) {
      int from = random.nextInt(weights.length);
      int to = Math.min(weights.length, from + 1 + random.nextInt(1 << random.nextInt(18)));
      HttpResponse<byte[]> part = get(pinned, "Range", "bytes=%d-%d".formatted(from, to - 1));
      assertThat(part.statusCode()).isEqualTo(206);
      assertThat(part.body()).isEqualTo(Arrays.copyOfRange(weights, from, to));
      assertThat(getFrom(remote, pinned, "Range", "bytes=%d-%d".formatted(from, to - 1)).body())
          .isEqualTo(part.body());
    }
    int end = weights.length;
    assertThat(get(pinned, "Range", "bytes=-9").body())
        .isEqualTo(Arrays.copyOfRange(weights, end - 9, end));
    assertThat(get(pinned, "Range", "bytes=" + end + "-").statusCode()).isEqualTo(416);
    String etag = all.headers().firstValue("ETag").orElseThrow();
    HttpResponse<byte[]> unchanged = get(pinned, "If-None-Match", etag);
    assertThat(unchanged.statusCode()).isEqualTo(304);
    assertThat(unchanged.headers().firstValueAsLong("Content-Length")).hasValue(end);
    assertThat(get(pinned, "Range", "bytes=5-9", "If-Range", "\"other\"").body())
        .isEqualTo(weights);
  }

  @Test
  void redirectStaysBelowThePrefixOfAProxy() throws Exception {
    var _ = create("proxied");
    HttpRequest request =
        HttpRequest.newBuilder(URI.create("http://" + remote + "/proxied/resolve/main/config.json"))
            .header("X-Forwarded-Prefix", "/hub")
            .build();
    try (HttpClient plain = HttpClient.newHttpClient()) {
      var redirect = plain.send(request, HttpResponse.BodyHandlers.discarding());
      assertThat(redirect.headers().firstValue("Location").orElseThrow())
          .matches("/hub/proxied/resolve/[0-9a-f]{40}/config.json");
    }
  }

  @Test
  void failureOfTheServerIsAnswered(@TempDir Path uploads) throws Exception {
    int port = LocalCluster.freePort();
    LongSupplier failing =
        () -> {
          throw new IllegalStateException("no figures of the disk");
        };
    try (var _ = LocalServer.listenBeside(SharedServer.address(), port, uploads, failing)) {
      HubClient hub = new HubClient("127.0.0.1:" + port, "");
      assertThat(hub.create("team/failing").said()).isEqualTo("200");
      assertThat(hub.batch("team/failing", CONFIG).said()).startsWith("500 ");
    }
  }

  @Test
  void weightsHaveTheNamesThatTheirLibrariesLookFor(@TempDir Path folder) throws Exception {
    for (String name : List.of("adapter_model", "diffusion_pytorch_model")) {
      Path from = Files.createDirectories(folder.resolve(name));
      Path weights = from.resolve(name + ".safetensors");
      TensorSpec spec = new TensorSpec("w", io.tensorhold.numerics.DType.F32, Shape.of(2));
      try (SafetensorsWriter writer =
          SafetensorsWriter.create(weights, List.of(spec), Map.of("format", "pt"))) {
        writer.write("w", 0, ByteBuffer.allocate(8));
        writer.finish();
      }
      Files.writeString(
          from.resolve(name.startsWith("a") ? "adapter_config.json" : "config.json"), "{}");
      String server = SharedServer.address();
      assertThat(Main.run("load", from.toString(), "--name", name, "-s", server)).isZero();
      assertThat(get("/%s/resolve/main/%s.safetensors".formatted(name, name)).body())
          .isEqualTo(Files.readAllBytes(weights));
    }
  }

  @Test
  void aModelThatCameAsGgufIsGivenSo(@TempDir Path folder) throws Exception {
    Map<TensorSpec, Codec> tensors = new LinkedHashMap<>();
    tensors.put(new TensorSpec("norm", io.tensorhold.numerics.DType.F32, Shape.of(7)), Codec.F32);
    tensors.put(
        new TensorSpec("blk.0", io.tensorhold.numerics.DType.F32, Shape.of(9, 96)), Codec.Q8_0);
    tensors.put(
        new TensorSpec("blk.1", io.tensorhold.numerics.DType.F32, Shape.of(3, 32)), Codec.Q4_0);
    Path file = folder.resolve("small.gguf");
    Random random = new Random(5);
    try (GgufWriter writer = GgufWriter.create(file, ByteBuffer.allocate(0), tensors)) {
      for (Map.Entry<TensorSpec, Codec> one : tensors.entrySet()) {
        TensorSpec spec = one.getKey();
        byte[] bytes = new byte[(int) one.getValue().bytes(spec.dtype(), spec.shape().elements())];
        random.nextBytes(bytes);
        for (int i = 0; i < bytes.length; i++) {
          bytes[i] &= 0x3f; // finite scales
        }
        writer.write(spec.name(), 0, ByteBuffer.wrap(bytes));
      }
      writer.finish();
    }
    String server = SharedServer.address();
    assertThat(Main.run("load", file.toString(), "--name", "ggml", "-s", server)).isZero();

    HttpResponse<byte[]> sent = get("/ggml/resolve/main/model.gguf");
    assertThat(sent.body()).isEqualTo(Files.readAllBytes(file));
    assertThat(getFrom(remote, sent.uri().getPath()).body()).isEqualTo(sent.body());
    assertThat(json("/api/models/ggml").at("/siblings")).hasSize(1);
  }

  @Test
  void versionsAreRevisionsAndThePresentStateIsNeverMixed() throws Exception {
    ModelHandle model = create("trained");
    client.versions(model).seal("epoch-1");
    client.versions(model).seal("main"); // which stays the name of the present state
    HttpResponse<byte[]> sealed = get("/trained/resolve/epoch-1/model.safetensors");
    HttpResponse<byte[]> present = get("/trained/resolve/main/model.safetensors");
    assertThat(present.body()).isEqualTo(sealed.body());
    assertThat(present.headers().firstValue("ETag")).isEqualTo(sealed.headers().firstValue("ETag"));

    try (Session session = client.openSession("step")) {
      push(session, model.parameter("half"), 2);
      session.flush();
    }
    assertThat(error(get(present.uri().getPath()))).isEqualTo("404 RevisionNotFound");
    assertThat(get(sealed.uri().getPath()).body()).isEqualTo(sealed.body());
    HttpResponse<byte[]> next = get("/trained/resolve/main/model.safetensors");
    assertThat(next.body()).hasSameSizeAs(sealed.body()).isNotEqualTo(sealed.body());
    assertThat(get("/trained/resolve/main/config.json").headers().firstValue("ETag"))
        .isEqualTo(get("/trained/resolve/epoch-1/config.json").headers().firstValue("ETag"));

    JsonNode references = json("/api/models/trained/refs");
    assertThat(references.at("/tags/0/name").asText()).isEqualTo("epoch-1");
    assertThat(sealed.uri().getPath()).contains(references.at("/tags/0/targetCommit").asText());
    JsonNode info = json("/api/models/trained/revision/epoch-1");
    assertThat(info.get("sha")).isEqualTo(references.at("/tags/0/targetCommit"));
    assertThat(info.at("/siblings/1/rfilename").asText()).isEqualTo("model.safetensors");
    JsonNode tree = json("/api/models/trained/tree/epoch-1?recursive=true");
    assertThat(tree.at("/1/size").asInt()).isEqualTo(sealed.body().length);
  }

  @Test
  void partOfALoadIsNotServedAsMain() throws Exception {
    ModelHandle model = create("partly-loaded");
    client.versions(model).seal("whole");
    try (Session session = client.openSession("load")) {
      push(session, model.parameter("half"), 2);
      session.flush();
    }
    client.versions(model).tag("whole", LoadTags.UNFINISHED);
    assertThat(get("/partly-loaded/resolve/main/model.safetensors").body())
        .isEqualTo(get("/partly-loaded/resolve/whole/model.safetensors").body());
  }

  @Test
  void aliasesAreTensorsLikeAnyOther() throws Exception {
    AliasSpec tied =
        AliasSpec.newBuilder()
            .setName("head")
            .setOf("embeddings")
            .addDims(40)
            .addDims(1000)
            .build();
    AliasSpec part =
        AliasSpec.newBuilder()
            .setName("rows")
            .setOf("embeddings")
            .addDims(2)
            .addDims(1000)
            .setFirstElement(5000)
            .build();
    create("tied", tied, part);
    Path file = Files.createTempFile("tied", ".safetensors");
    try {
      Files.write(file, get("/tied/resolve/main/model.safetensors").body());
      client.delete("tied", false);
      assertThat(Main.run("load", file.toString(), "--name", "back", "-s", SharedServer.address()))
          .isZero();
    } finally {
      Files.delete(file);
    }
    ModelHandle back = client.model("back");
    float[] embeddings = client.pullFloats(back.parameter("embeddings"));
    assertThat(client.pullFloats(back.parameter("head"))).isEqualTo(embeddings);
    assertThat(client.pullFloats(back.parameter("rows")))
        .isEqualTo(Arrays.copyOfRange(embeddings, 5000, 7000));
  }

  /**
   * A name that somebody else has pointed at this address makes a browser take it for their site.
   */
  @Test
  void changesAreRefusedToPagesUnderOtherNames() throws Exception {
    create("kept");
    String body = "action=delete&model=kept";
    String request =
        "POST /console/do HTTP/1.1\r\nHost: elsewhere.example\r\nX-Tensorhold-Console: 1\r\n"
            + "Authorization: Bearer any\r\nConnection: close\r\nContent-Length: "
            + body.length()
            + "\r\n\r\n"
            + body;
    try (Socket socket =
        new Socket(InetAddress.getLoopbackAddress(), Integer.parseInt(remote.split(":", 2)[1]))) {
      socket.getOutputStream().write(request.getBytes(StandardCharsets.US_ASCII));
      assertThat(new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8))
          .startsWith("HTTP/1.1 403 ");
    }
    assertThat(client.model("kept").name()).isEqualTo("kept");
  }

  @Test
  void whatIsNotThereIsSaidAsTheHubSaysIt() throws Exception {
    create("small");
    assertThat(error(get("/api/models/none"))).isEqualTo("404 RepoNotFound");
    assertThat(error(get("/none/resolve/main/config.json"))).isEqualTo("404 RepoNotFound");
    assertThat(error(get("/small/resolve/v9/config.json"))).isEqualTo("404 RevisionNotFound");
    HttpResponse<byte[]> file = get("/small/resolve/main/tokenizer.json");
    assertThat(error(file)).isEqualTo("404 EntryNotFound");
    assertThat(file.headers().firstValue("X-Repo-Commit")).isPresent();
    assertThat(error(get("/api/models/small/tree/main/onnx"))).isEqualTo("404 EntryNotFound");
    assertThat(get("/%ff%00/resolve/main/x").statusCode()).isEqualTo(404);
  }

  @Test
  void whatCanOnlyBeReadIsNotSaidToBeWrittenOrDeleted() throws Exception {
    create("team/kept");
    HubClient hub = new HubClient(SharedServer.http(), "");
    for (String path : List.of("/api/models/team/kept", "/team/kept/resolve/main/config.json")) {
      for (String method : List.of("DELETE", "PUT", "POST")) {
        assertThat(hub.send(method, path, "text/plain", new byte[0]).said())
            .startsWith("405")
            .contains(method, "GET, HEAD");
      }
    }
  }

  /** Planning a commit copies the stored index, and asks for the free space to do so. */
  @Test
  void commitsArePlannedOnAThreadThatIsPreempted(@TempDir Path uploads) throws Exception {
    int port = LocalCluster.freePort();
    AtomicReference<Thread> asking = new AtomicReference<>();
    LongSupplier space =
        () -> {
          asking.set(Thread.currentThread());
          return 1L << 30;
        };
    try (var _ = LocalServer.listenBeside(SharedServer.address(), port, uploads, space)) {
      HubClient hub = new HubClient("127.0.0.1:" + port, "");
      hub.create("team/planned").json();
      hub.commit("team/planned", Map.of("model.safetensors.index.json", CONFIG)).json();
      hub.commit("team/planned", Map.of()).json();
      assertThat(asking.get().isVirtual()).isFalse();
    }
  }

  @Test
  void repositoriesThatNoUrlCouldNameAreRefused() throws Exception {
    for (String name : List.of("resolve/bert", "api/models")) {
      assertThat(new HubClient(remote, "").create(name).said()).contains("400", "another name");
    }
  }
}
