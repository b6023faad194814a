package io.tensorhold.wire.channel;

import io.netty.handler.ssl.SslContext;
import io.tensorhold.wire.TlsFiles;
import java.io.IOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLSession;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManager;
import javax.net.ssl.X509ExtendedKeyManager;
import javax.net.ssl.X509ExtendedTrustManager;
import org.jspecify.annotations.Nullable;

/**
 * Who this end of a connection is, and whom it trusts.
 *
 * <p>The files are looked at again with every handshake, so that a renewed certificate is used from
 * the next connection on. Files that can't be used, as when a certificate is new and its key is not
 * yet, are named in the log, and what was read before stays in use. A handshake uses one state of
 * the files from its beginning to its end: the alias that it was given names it.
 */
public final class TlsIdentity {
  private static final Logger log = Logger.getLogger(TlsIdentity.class.getName());

  /** Of TLS 1.3, where the certificate does not depend on it. */
  private static final String ANY_KEY_EXCHANGE = "UNKNOWN";

  /** States that handshakes may still use: the present one and the one before. */
  private static final int STATES_KEPT = 2;

  /** Files can become usable without a new time: by chown, or when their validity begins. */
  private static final long RETRY_NANOS = 1_000_000_000;

  /** For new clients with its files: it outlasts a time in which they are half replaced. */
  public static final ScopedValue<TlsIdentity> SHARED = ScopedValue.newInstance();

  private final boolean server;
  private final @Nullable Path ofClients;
  private final List<TlsFiles> files;
  private final Map<String, State> states = new ConcurrentHashMap<>();
  private volatile State state;
  private Map<Path, FileTime> failed = Map.of();
  private long failedNanos;
  private @Nullable SslContext clientContext;

  private record State(
      int number,
      Map<Path, FileTime> times,
      List<X509Certificate> chain,
      @Nullable PrivateKey key,
      Authorities authorities) {
    String alias() {
      return "state-" + number;
    }
  }

  /**
   * Reads the files.
   *
   * @param files of this end
   * @param moreAuthorities a file of further authorities to be trusted
   * @throws IllegalArgumentException if a file can't be used, naming it and what is wrong
   */
  public TlsIdentity(TlsFiles files, Path... moreAuthorities) {
    this(false, null, files, moreAuthorities);
  }

  private TlsIdentity(
      boolean server, @Nullable Path ofClients, TlsFiles files, Path... moreAuthorities) {
    this.ofClients = ofClients;
    this.server = server;
    List<TlsFiles> all = new ArrayList<>();
    all.add(files);
    for (Path more : moreAuthorities) {
      all.add(new TlsFiles(more, null, null));
    }
    this.files = List.copyOf(all);
    this.state = read(0, times());
    states.put(state.alias(), state);
  }

  /**
   * The identity of a server. Others trust it by its own authorities, so one of them must have
   * issued its certificate.
   *
   * @throws IllegalArgumentException as the constructor, or if none has
   */
  public static TlsIdentity ofServer(TlsFiles files, Path... moreAuthorities) {
    return new TlsIdentity(true, null, files, moreAuthorities);
  }

  /**
   * The identity of a server among servers. Its authority may also have issued those of clients,
   * whose certificates don't count for that.
   *
   * @param ofClients file of the authorities of clients
   * @throws IllegalArgumentException as {@link #ofServer}
   */
  public static TlsIdentity amongServers(TlsFiles files, Path ofClients) {
    return new TlsIdentity(true, ofClients, files);
  }

  /** The identity of a client whose files were named; null: it uses no TLS. */
  public static @Nullable TlsIdentity ofClient(TlsFiles files) {
    if (files.authority() == null) {
      return null;
    }
    return SHARED.isBound() && SHARED.get().files.equals(List.of(files))
        ? SHARED.get()
        : new TlsIdentity(files);
  }

  /** Shows this end's certificate, the latest at each handshake. */
  public KeyManager keyManager() {
    return new Keys();
  }

  /** Judges the other end's certificate, by the latest authorities at each handshake. */
  public TrustManager trustManager() {
    return new Trust();
  }

  /** For channels to servers. */
  synchronized SslContext clientContext() {
    SslContext made = clientContext;
    if (made == null) {
      made = TlsContexts.client(this);
      clientContext = made;
    }
    return made;
  }

  /** Whether this end has a certificate to show. */
  boolean hasCertificate() {
    return !state.chain().isEmpty();
  }

  /** The names that a trusted chain proves, alternative ones first. */
  public List<String> namesOf(X509Certificate[] chain) {
    return state.authorities().names(chain);
  }

  /** Whether an authority of this end's own file or chain is among the further ones, by its key. */
  public boolean hasAuthorityTwice() {
    Set<PublicKey> own = new HashSet<>(keysOf(files.getFirst()));
    state.chain().stream()
        .filter(one -> !Authorities.signs(one, one))
        .forEach(one -> own.add(one.getPublicKey()));
    return files.stream().skip(1).anyMatch(more -> !Collections.disjoint(own, keysOf(more)));
  }

  private static Set<PublicKey> keysOf(TlsFiles files) {
    return files.authority() == null
        ? Set.of()
        : PemFiles.certificates("certificate authority", files.authority()).stream()
            .map(X509Certificate::getPublicKey)
            .collect(Collectors.toSet());
  }

  /** When the first certificate of this end's chain or its authority ends; null if it has none. */
  public @Nullable Instant certificateEnd() {
    State now = current();
    return Stream.of(Authorities.firstEnd(now.chain()), now.authorities().end(now.chain()))
        .flatMap(Optional::stream)
        .min(Comparator.naturalOrder())
        .orElse(null);
  }

  private Map<Path, FileTime> times() {
    Map<Path, FileTime> times = new TreeMap<>();
    if (ofClients != null) {
      times.put(ofClients, time(ofClients));
    }
    for (TlsFiles some : files) {
      for (Path file : Arrays.asList(some.authority(), some.certificate(), some.key())) {
        if (file != null) {
          times.put(file, time(file));
        }
      }
    }
    return times;
  }

  private static FileTime time(Path file) {
    try {
      return Files.getLastModifiedTime(file);
    } catch (IOException e) {
      return FileTime.fromMillis(0);
    }
  }

  private State read(int number, Map<Path, FileTime> times) {
    TlsFiles own = files.getFirst();
    List<X509Certificate> trusted = new ArrayList<>();
    for (TlsFiles some : files) {
      if (some.authority() != null) {
        trusted.addAll(PemFiles.certificates("certificate authority", some.authority()));
      }
    }
    if (own.certificate() == null || own.key() == null) {
      return new State(number, times, List.of(), null, new Authorities(trusted));
    }
    List<X509Certificate> chain = PemFiles.chain("certificate", own.certificate());
    PrivateKey key = PemFiles.key(own.key(), chain.getFirst(), own.certificate());
    if (server && own.authority() != null) {
      requireIssued(own, chain);
    }
    return new State(
        number, times, chain, key, new Authorities(trusted, keysOfClients(trusted, chain)));
  }

  /** Keys of the clients' intermediate authorities, but for those that servers use too. */
  private Set<PublicKey> keysOfClients(List<X509Certificate> trusted, List<X509Certificate> chain) {
    Set<PublicKey> keys = new HashSet<>();
    if (ofClients != null) {
      PemFiles.certificates("certificate authority", ofClients).stream()
          .filter(one -> !Authorities.signs(one, one))
          .forEach(one -> keys.add(one.getPublicKey()));
    }
    Stream.concat(trusted.stream(), chain.stream()).forEach(one -> keys.remove(one.getPublicKey()));
    return keys;
  }

  private static void requireIssued(TlsFiles own, List<X509Certificate> chain) {
    try {
      X509Certificate[] shown = chain.toArray(X509Certificate[]::new);
      new Authorities(
              PemFiles.certificates(
                  "certificate authority", Objects.requireNonNull(own.authority())))
          .of(shown)
          .checkServerTrusted(shown, ANY_KEY_EXCHANGE);
    } catch (CertificateException e) {
      throw new IllegalArgumentException(
          ("TLS: the certificate %s, issued by %s, is not trusted by the authorities in %s, and so"
                  + " would not be by the other servers (%s): add its authority there, or the"
                  + " certificates between the two behind its own")
              .formatted(
                  own.certificate(),
                  chain.getFirst().getIssuerX500Principal(),
                  own.authority(),
                  e.getMessage()),
          e);
    }
  }

  /** The state of the files now, or the last one that could be used. */
  private State current() {
    Map<Path, FileTime> now = times();
    if (now.equals(state.times())) {
      return state;
    }
    synchronized (this) {
      if (!now.equals(state.times())
          && (!now.equals(failed) || System.nanoTime() - failedNanos > RETRY_NANOS)) {
        try {
          State next = read(state.number() + 1, now);
          states.put(next.alias(), next);
          states.values().removeIf(old -> old.number() <= next.number() - STATES_KEPT);
          state = next;
          log.info("TLS: the certificates were read again");
        } catch (IllegalArgumentException e) {
          if (!now.equals(failed)) {
            log.log(Level.WARNING, "{0}; what was read before stays in use", e.getMessage());
          }
          failed = now;
          failedNanos = System.nanoTime();
        }
      }
      return state;
    }
  }

  private final class Keys extends X509ExtendedKeyManager {
    private @Nullable String alias() {
      State present = current();
      return present.chain().isEmpty() ? null : present.alias();
    }

    private String @Nullable [] aliases() {
      String alias = alias();
      return alias == null ? null : new String[] {alias};
    }

    private @Nullable State named(@Nullable String alias) {
      return alias == null ? null : states.get(alias);
    }

    @Override
    public String @Nullable [] getClientAliases(String type, Principal @Nullable [] issuers) {
      return aliases();
    }

    @Override
    public @Nullable String chooseClientAlias(
        String[] types, Principal @Nullable [] issuers, @Nullable Socket socket) {
      return alias();
    }

    @Override
    public @Nullable String chooseEngineClientAlias(
        String[] types, Principal @Nullable [] issuers, @Nullable SSLEngine engine) {
      return alias();
    }

    @Override
    public String @Nullable [] getServerAliases(String type, Principal @Nullable [] issuers) {
      return aliases();
    }

    @Override
    public @Nullable String chooseServerAlias(
        String type, Principal @Nullable [] issuers, @Nullable Socket socket) {
      return alias();
    }

    @Override
    public @Nullable String chooseEngineServerAlias(
        String type, Principal @Nullable [] issuers, @Nullable SSLEngine engine) {
      return alias();
    }

    @Override
    public X509Certificate @Nullable [] getCertificateChain(@Nullable String alias) {
      State chosen = named(alias);
      return chosen == null ? null : chosen.chain().toArray(X509Certificate[]::new);
    }

    @Override
    public @Nullable PrivateKey getPrivateKey(@Nullable String alias) {
      State chosen = named(alias);
      return chosen == null ? null : chosen.key();
    }
  }

  private final class Trust extends X509ExtendedTrustManager {
    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type)
        throws CertificateException {
      current().authorities().of(chain).checkClientTrusted(chain, type);
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, Socket socket)
        throws CertificateException {
      current().authorities().of(chain).checkClientTrusted(chain, type, socket);
      forbidResuming(socket instanceof SSLSocket secure ? secure.getHandshakeSession() : null);
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, SSLEngine engine)
        throws CertificateException {
      current().authorities().of(chain).checkClientTrusted(chain, type, engine);
      forbidResuming(engine == null ? null : engine.getHandshakeSession());
    }

    /**
     * A resumed session asks no trust manager, so it would outlast its certificate and authority.
     * The JDK, whose TLS stands in where BoringSSL can't be loaded, has no switch for that.
     */
    private static void forbidResuming(@Nullable SSLSession session) {
      if (session != null) {
        session.invalidate();
      }
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type)
        throws CertificateException {
      current().authorities().of(chain).checkServerTrusted(chain, type);
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, Socket socket)
        throws CertificateException {
      current().authorities().of(chain).checkServerTrusted(chain, type, socket);
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, SSLEngine engine)
        throws CertificateException {
      current().authorities().of(chain).checkServerTrusted(chain, type, engine);
    }

    @Override
    public X509Certificate[] getAcceptedIssuers() {
      return state.authorities().all();
    }
  }
}
