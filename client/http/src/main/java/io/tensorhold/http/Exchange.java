package io.tensorhold.http;

import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelFutureListener;
import io.netty.handler.codec.http.DefaultHttpContent;
import io.netty.handler.codec.http.DefaultHttpResponse;
import io.netty.handler.codec.http.HttpHeaderNames;
import io.netty.handler.codec.http.HttpHeaderValues;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpRequest;
import io.netty.handler.codec.http.HttpResponse;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.netty.handler.codec.http.HttpVersion;
import io.netty.handler.codec.http.LastHttpContent;
import io.netty.handler.codec.http.QueryStringDecoder;
import io.netty.handler.codec.http.QueryStringEncoder;
import io.netty.handler.flow.FlowControlHandler;
import io.netty.handler.ssl.SslHandler;
import io.netty.util.NetUtil;
import io.tensorhold.client.TensorholdException;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * One request and its answer. A thread of its own may block in it, but not for the client to take
 * the end of an answer: that would keep whatever the request has looked up or received on the heap,
 * outside all budgets. {@link Requests} waits for it once the thread has ended.
 */
final class Exchange {
  /** An answer up to this size is not counted. */
  private static final int SHORT_BYTES = 4 << 10;

  /** Of a form, such as one with the names of files. */
  private static final int FORM_BYTES = 64 << 10;

  /** Parts of a path and parameters: each becomes objects, which stay while the request waits. */
  private static final int URL_PARTS = 272; // the deepest file has 256

  /** Of the scheme, host and prefix, which an answer may repeat in thousands of links. */
  private static final int ORIGIN_CHARS = 512;

  private static final Pattern AUTHORITY = Pattern.compile("(?i)https?://([^/?#]+)/?");

  private static final int PATIENCE_SECONDS = 30;

  /** Longest time for an answer, besides that for its size. */
  private static final int TAKING_SECONDS = 60;

  /** A client that takes less in a second is left; it can ask for the rest of a file. */
  private static final int LEAST_RATE = 8 << 10;

  private final long arrived = System.nanoTime();
  private final Channel channel;
  private final HttpRequest request;
  private final Requests.Body body;
  private final HttpLimits limits;
  private final Object client;
  private final String origin;
  private final List<String> path;
  private final QueryStringDecoder query;
  private final Map<String, String> headers = new TreeMap<>();
  private Form form = Form.EMPTY;

  /** The caller's identity if it has a rate; else null. */
  private @Nullable String paced;

  /** Its turn to look something up; null: it has none. */
  private @Nullable Taken turn;

  /** Null outside of {@link #lookUp}. */
  private @Nullable Lookup lookup;

  /** Null until {@link #wholeBody} has read it. */
  private byte @Nullable [] wholeBody;

  private boolean answered;
  private ChannelFuture taken;

  /**
   * Takes a request.
   *
   * @throws IllegalArgumentException if it is none
   */
  Exchange(Channel channel, HttpRequest request, Requests.Body body, HttpLimits limits) {
    if (request.decoderResult().isFailure()) {
      throw new IllegalArgumentException(request.decoderResult().cause());
    }
    if (request.uri().chars().filter(one -> "/&;".indexOf(one) >= 0).count() > URL_PARTS) {
      throw new IllegalArgumentException("parts of a URL: limit=" + URL_PARTS);
    }
    List<String> codings = request.headers().getAll(HttpHeaderNames.TRANSFER_ENCODING);
    if (!codings.isEmpty() && !String.join(",", codings).equalsIgnoreCase("chunked")) {
      throw new IllegalArgumentException("Transfer-Encoding: allowed=chunked"); // RFC 9112, 6.3
    }
    if (request.headers().getAll(HttpHeaderNames.HOST).size() > 1) {
      throw new IllegalArgumentException("Host: allowed=one"); // RFC 9112, 3.2
    }
    if (request.headers().contains(HttpHeaderNames.AUTHORIZATION)) {
      headers.put(HttpHeaderNames.CACHE_CONTROL.toString(), "private"); // not for a proxy's cache
    }
    this.channel = channel;
    this.taken = channel.newSucceededFuture();
    this.request = request;
    this.body = body;
    this.limits = limits;
    this.client = Shares.of(channel.remoteAddress());
    Matcher absolute = AUTHORITY.matcher(request.uri());
    if (absolute.lookingAt()) { // RFC 9112, 3.2.2
      request.headers().set(HttpHeaderNames.HOST, absolute.group(1));
      request.setUri("/" + request.uri().substring(absolute.end()));
    }
    this.origin = origin();
    if (origin.length() > ORIGIN_CHARS) {
      throw new IllegalArgumentException("characters of host and prefix: limit=" + ORIGIN_CHARS);
    }
    this.query = new QueryStringDecoder(request.uri());
    var _ = query.parameters(); // fails here if they can't be decoded
    String raw = query.rawPath();
    this.path =
        Arrays.stream((raw.startsWith("/") ? raw.substring(1) : raw).split("/", -1))
            .map(part -> QueryStringDecoder.decodeComponent(part.replace("+", "%2B")))
            .toList();
    set("X-Content-Type-Options", "nosniff"); // files of models are shown beside the console
  }

  /** When the request arrived, by {@link System#nanoTime}. */
  long arrived() {
    return arrived;
  }

  /** The client, as {@link Shares} know it. */
  Object client() {
    return client;
  }

  /** The address that the request is from. */
  String from() {
    return channel.remoteAddress() instanceof InetSocketAddress remote
        ? remote.getAddress().getHostAddress()
        : "unknown";
  }

  /** Waits until the request is one of the few that may look something up, until {@link #rest}. */
  void work() {
    if (turn == null) {
      turn = turn(limits.pacedWork);
    }
  }

  /** Has the request of an identity with a rate take turns with its like alone from now on. */
  void pace(String identity) {
    rest();
    paced = identity;
    work();
  }

  /**
   * Runs what answers the request, as a {@link Lookup} until it calls {@link #rest}. Up to there it
   * may be run several times.
   */
  void lookUp(Lookup.Work answer) throws IOException {
    Map<String, String> before = Map.copyOf(headers);
    Lookup present =
        paced == null
            ? new Lookup(limits.lookupBytes, client, this::isWanted)
            : new Lookup(limits.pacedLookupBytes, paced, this::isWanted);
    lookup = present;
    try {
      while (!present.attempt(answer)) {
        headers.clear();
        headers.putAll(before);
        endTurn();
        present.awaitShare();
        work();
      }
    } finally {
      present.end();
      lookup = null;
    }
  }

  /** Waits until the request may read a piece of a file, in place of {@link #work}. */
  Taken reading() {
    rest();
    return turn(limits.pacedReads);
  }

  private Taken turn(Shares ifPaced) {
    Shares shares = paced == null ? limits.work : ifPaced;
    Object holder = paced == null ? client : paced;
    if (!shares.await(holder, 1, PATIENCE_SECONDS)) {
      throw new TensorholdException(
          "UNAVAILABLE",
          "too many requests of this %s are in progress: try again later"
              .formatted(paced == null ? "address" : "identity"));
    }
    return () -> shares.free(holder, 1);
  }

  /** Lets other requests look something up. An answer that begins does so, too. */
  void rest() {
    if (lookup != null) {
      lookup.requireComplete();
      lookup.end();
    }
    endTurn();
  }

  private void endTurn() {
    if (turn != null) {
      turn.close();
      turn = null;
    }
  }

  /** A part of a resource, until it is closed. */
  interface Taken extends AutoCloseable {
    @Override
    void close();
  }

  /**
   * Waits until the request is one of the few that may do something, in place of {@link #work}.
   *
   * @param what too many, as in "files are being sent"
   */
  Taken take(Shares shares, String what) {
    rest();
    return await(shares, what);
  }

  /** The same with the share of an identity: a proxy has one address for all. */
  Taken take(Shares shares, String identity, String what) {
    rest();
    return await(shares, identity, what);
  }

  private Taken await(Shares shares, String what) {
    return await(shares, client, what);
  }

  private static Taken await(Shares shares, Object client, String what) {
    if (!shares.await(client, 1, PATIENCE_SECONDS)) {
      throw new TensorholdException(
          "UNAVAILABLE",
          "too many %s for this %s: try again later"
              .formatted(what, client instanceof String ? "identity" : "address"));
    }
    return () -> shares.free(client, 1);
  }

  /** The body, which can be read once; reads fail beyond a number of bytes. */
  InputStream body(long maxBytes) {
    if (lookup != null) {
      lookup.unrepeatable();
    }
    return body.open(maxBytes);
  }

  /** A short body, which is kept for a lookup that starts again. */
  byte[] wholeBody(int maxBytes) throws IOException {
    if (wholeBody == null) {
      wholeBody = receive(maxBytes);
    }
    return wholeBody;
  }

  /** Reads the body to its end. Other requests have this one's turn to work meanwhile. */
  private byte[] receive(int maxBytes) throws IOException {
    if (turn == null) {
      return body.open(maxBytes).readAllBytes();
    }
    endTurn();
    try (var _ = await(limits.bodies, "bodies are being received")) {
      byte[] bytes = body.open(maxBytes).readAllBytes();
      work();
      return bytes;
    }
  }

  /** The URL of a path of this server, as the client reaches it, perhaps through a proxy. */
  String url(String path) {
    return origin + path;
  }

  private String origin() {
    boolean tls =
        channel.pipeline().get(SslHandler.class) != null
            || "https"
                .equalsIgnoreCase(
                    request.headers().get("X-Forwarded-Proto", "").split(",", 2)[0].strip());
    String host = request.headers().get("X-Forwarded-Host", header(HttpHeaderNames.HOST));
    if (host == null && channel.localAddress() instanceof InetSocketAddress own) { // HTTP/1.0
      host =
          NetUtil.toSocketAddressString(NetUtil.toAddressString(own.getAddress()), own.getPort());
    }
    return (tls ? "https://" : "http://") + String.valueOf(host).split(",", 2)[0] + prefixed("");
  }

  /** A path of this server with the prefix that a proxy has taken off, if any. */
  String prefixed(String path) {
    String prefix = request.headers().get("X-Forwarded-Prefix", "").replaceFirst("/$", "");
    return prefix.matches("/[^\\\\\\s]*") ? prefix + path : path; // else it could name a host
  }

  /** The URL of this request with another value of a parameter. */
  String urlWith(String parameter, String value) {
    QueryStringEncoder other = new QueryStringEncoder(url(rawPath()));
    query
        .parameters()
        .forEach(
            (name, values) ->
                values.stream()
                    .filter(_ -> !name.equals(parameter))
                    .forEach(one -> other.addParam(name, one)));
    other.addParam(parameter, value);
    return other.toString();
  }

  /** Reads the form in the body. */
  void readForm() throws IOException {
    form = new Form(receive(FORM_BYTES));
  }

  /** The parts of the path, decoded: a part may contain a slash. */
  List<String> path() {
    return path;
  }

  String rawPath() {
    return query.rawPath();
  }

  /** Whether a parameter of the query or of a form in the body is set to a true value. */
  boolean asks(String parameter) {
    String value = value(parameter);
    return value.equalsIgnoreCase("true") || value.equals("1");
  }

  /** The values of a parameter of the query, or of the form in the body. */
  List<String> values(String parameter) {
    List<String> values = query.parameters().get(parameter);
    return values != null ? values : form.values(parameter);
  }

  /** The first value of a parameter; empty if there is none. */
  String value(String parameter) {
    List<String> values = values(parameter);
    return values.isEmpty() ? "" : values.getFirst();
  }

  /** A parameter as a number; 0 if it is none. */
  int number(String parameter) {
    String value = value(parameter);
    return value.matches("\\d{1,9}") ? Integer.parseInt(value) : 0;
  }

  HttpMethod method() {
    return request.method();
  }

  boolean is(HttpMethod method) {
    return request.method().equals(method);
  }

  @Nullable String header(CharSequence name) {
    return request.headers().get(name);
  }

  /** The bearer token that the client shows; empty if there is none. */
  String token() {
    String value = request.headers().get(HttpHeaderNames.AUTHORIZATION, "");
    return value.regionMatches(true, 0, "Bearer ", 0, 7) ? value.substring(7).strip() : "";
  }

  /** Sets a header of the answer; what is not ASCII is replaced. */
  void set(CharSequence name, Object value) {
    headers.put(name.toString(), value.toString().replaceAll("[^ -~]", "?").strip());
  }

  /** Whether a part of the answer may have been sent. */
  boolean answered() {
    return answered;
  }

  /** Makes the body of an answer. */
  interface Content {
    byte[] bytes() throws IOException;
  }

  /** Answers with a whole body. */
  void send(HttpResponseStatus status, String type, byte[] content) throws IOException {
    send(status, type, content.length, () -> content);
  }

  /** Answers with a body of some length, which is made only once there is memory for it. */
  void send(HttpResponseStatus status, String type, long length, Content making)
      throws IOException {
    if (length > HttpLimits.ANSWER_BYTES) {
      throw new TensorholdException(
          "LIMIT",
          "bytes of an answer: value=%d limit=%d; ask for less at once"
              .formatted(length, HttpLimits.ANSWER_BYTES));
    }
    long counted = length > SHORT_BYTES ? length : 0;
    if (counted > 0 && !limits.answerBytes.await(client, counted, PATIENCE_SECONDS)) {
      throw new TensorholdException(
          "UNAVAILABLE", "too many answers are being sent to this address: try again later");
    }
    try {
      sendAtOnce(status, type, making.bytes());
    } finally {
      freeAfter(taken, limits.answerBytes, client, counted);
    }
  }

  /** Static, so that the listener does not keep the exchange. */
  private static void freeAfter(ChannelFuture write, Shares shares, Object client, long amount) {
    var _ = write.addListener(_ -> shares.free(client, amount));
  }

  /** Answers without a wait or a count, with a body that every connection may have. */
  void sendAtOnce(HttpResponseStatus status, String type, byte[] content) {
    set(HttpHeaderNames.CONTENT_TYPE, type);
    set(HttpHeaderNames.CONTENT_LENGTH, content.length);
    begin(status);
    long sent = is(HttpMethod.HEAD) ? 0 : content.length;
    if (sent > 0) {
      var _ = piece(ByteBuffer.wrap(content)).addListener(ChannelFutureListener.CLOSE_ON_FAILURE);
    }
    end(sent);
  }

  /** Begins an answer whose body comes in pieces. */
  void begin(HttpResponseStatus status) {
    rest();
    HttpResponse response = new DefaultHttpResponse(HttpVersion.HTTP_1_1, status);
    headers.forEach(response.headers()::set);
    if (body.isAwaited()) {
      response.headers().set(HttpHeaderNames.CONNECTION, HttpHeaderValues.CLOSE);
    }
    answered = true;
    var _ = channel.write(response); // what follows says if it fails
  }

  /** Sends a piece; its memory must stay as it is until {@link #await} returns. */
  ChannelFuture piece(ByteBuffer... bytes) {
    // Above a number of buffers that is 16 unless it is given, they would be copied.
    ByteBuf content = Unpooled.wrappedBuffer(Math.max(1, bytes.length), bytes);
    boolean asItLies = content.isDirect() && channel.pipeline().get(SslHandler.class) == null;
    return channel.writeAndFlush(
        asItLies ? new DefaultHttpContent(content) : new ChunkedBody(content));
  }

  /** Ends an answer, and the connection unless the client takes the unsent bytes in time. */
  void end(long unsentBytes) {
    Runnable close = closing(channel);
    Future<?> deadline =
        channel.eventLoop().schedule(close, secondsFor(unsentBytes), TimeUnit.SECONDS);
    taken =
        channel
            .writeAndFlush(LastHttpContent.EMPTY_LAST_CONTENT)
            .addListener(_ -> deadline.cancel(false));
  }

  private static Runnable closing(Channel channel) {
    return () -> {
      var _ = channel.close();
    };
  }

  private static long secondsFor(long bytes) {
    return TAKING_SECONDS + bytes / LEAST_RATE;
  }

  /** Completes when the client's side has the answer that was ended; at once if none was. */
  ChannelFuture taken() {
    return taken;
  }

  /**
   * Waits until the client's side has taken what was written; ends the connection if it does not.
   */
  static void await(ChannelFuture written, long bytes) throws IOException {
    if (!written.awaitUninterruptibly(secondsFor(bytes), TimeUnit.SECONDS)) {
      var _ = written.channel().close();
      throw new IOException("the client takes nothing");
    }
    if (!written.isSuccess()) {
      throw new IOException("the client has gone", written.cause());
    }
  }

  /** False if the request only reads, and its client has gone. */
  private boolean isWanted() {
    boolean reads =
        request.method().equals(HttpMethod.GET)
            || request.method().equals(HttpMethod.HEAD)
            || path().contains("paths-info");
    return !reads || watchConnection().getAsBoolean();
  }

  /** Tells whether the client is still connected; for the time after the body was read. */
  BooleanSupplier watchConnection() {
    // Only a read sees the end. A next request that it gets stays in this handler's queue.
    var queue = channel.pipeline().context(FlowControlHandler.class);
    if (queue != null) { // else it is closed
      queue.read();
    }
    return channel::isActive;
  }
}
