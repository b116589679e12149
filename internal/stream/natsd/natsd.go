// Package natsd runs a NATS server with JetStream inside the process, and makes what
// its streams have acknowledged survive power loss.
//
// # How the log is synced
//
// JetStream has no call that syncs a stream. Two ways are open, and both are here:
//
//   - [SyncFiles] (the default): the server runs with its ordinary lazy sync, under
//     which every acknowledged message has been written to a block file, and
//     [Server.Sync] fsyncs the block files that changed since the last call. A write
//     that nobody flushes pays no fsync; one fsync pays for all writes before it.
//   - [SyncAlways]: the server fsyncs each message before it acknowledges it.
//
// Measured with `tidemark bench append` on a disk with a cheap fsync, the first way
// appends unflushed batches about three times as fast and is equal for flushed ones; on
// a disk with an expensive fsync the difference grows. It rests on how this server
// version stores a stream, so [Start] proves it with a probe message and falls back to
// SyncAlways when the probe is not found in a block file. Trimming is part of the
// contract: the server may rewrite the oldest block without syncing it, see [Server.Trimmed].
// After a power cut a journal may have a hole where one unsynced block ends and the next
// begins; [Start] mends it, see torn.go. Then it carries front logs into their journals, see front.go.
// A server that is alone restarts by itself when a shortage has frozen a stream and is over, see restart.go.
//
// # What the server would destroy
//
// The server deletes or truncates what it cannot read. Before it runs, storecheck.go refuses a store with errors of
// the system, and finds invalid records (blockformat.go), whose blocks are copied aside (damaged.go). While it opens
// the streams, hard links protect their files (pins.go). Only its log tells of errors (storewatch.go).
//
// # A cluster
//
// With [Config].Cluster the server is a [Member], and always syncs each message: a replicated
// stream acknowledges what is in no block file yet. Its routes are secured by what all members
// derive from one secret (secret.go). Before it runs, its folder (membership.go) and the
// addresses of its neighbours (neighbours.go) must agree with its name and its site. The members
// tell each other, in the system account, how they stand (roll.go), who has left (removal.go)
// and which keys the site has (keyring.go). One whose disk has failed returns by itself (revive.go).
// One with an older copy of its folder does not vote (stamp.go, voting.go, voter.go), and one that does not catch up is
// reported (lagging.go).
// Where there are more servers than replicas, those of a stream are moved to different zones (zones.go).
//
// # From one server to a cluster
//
// [Start] refuses to open a single server's store clustered. [Grow] brings it into a cluster of
// empty servers, whose nodes wait for that in [Server.AwaitSite]: grow.go has the stages,
// growstore.go the files, growstreams.go the streams and their checks, growmeet.go the handshake.
//
// # From a cluster to one server
//
// [BeginRescue] makes a single server's store of one member's (rescue.go), with what only its Raft
// logs hold (raftlog.go). The lost members are kept out of the cluster that grows from it (era.go),
// and are refused while it runs alone (standin.go).
package natsd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/vfs"
	"tidemark/internal/stream/frontlog/ring"
)

// SyncMode says how acknowledged messages become safe.
type SyncMode string

// The sync modes; see the package comment.
const (
	SyncFiles  SyncMode = "files"
	SyncAlways SyncMode = "always"
	// SyncNever leaves it to the operating system: for a durability of "relaxed".
	SyncNever SyncMode = "never"
)

// account is the account that everything of Tidemark lives in.
const account = "TIDEMARK"

const (
	// The server's own timer syncs a file even of an idle stream. Only under [SyncNever] does safety rest on it;
	// otherwise it closes idle files and compacts small blocks.
	lazySync, relaxedSync = time.Hour, 2 * time.Minute

	maxPayload = 2 << 20         // bytes; twice events.MessageBytesMax
	maxPending = 128 << 20       // bytes queued to one slow connection before it is cut
	tlsTime    = 5 * time.Second // for a handshake
	// storeUnlimited lets the streams' byte limits add up to more than the disk: they
	// are bounds for each journal, not reservations. The space guard of the journal
	// service watches the disk itself.
	storeUnlimited = 1 << 60
	memoryMax      = 64 << 20 // bytes of streams and consumers that are kept in memory
)

// Config says what to run.
type Config struct {
	Name   string // of the server, unique among linked servers
	Dir    string // the folder that holds the streams
	Listen string // HOST:PORT; port 0 takes a free one
	Sync   SyncMode
	Log    *slog.Logger
	// Auth lets only Users in; else whoever reaches the address may do everything.
	Auth  bool
	Users []grants.User
	// TLS is what the listener speaks; nil is plain text.
	TLS *tls.Config
	// Fsync syncs an open file or folder; nil asks the operating system.
	Fsync func(*os.File) error
	// FS holds the front logs; nil is the operating system's.
	FS vfs.FS
	// Connections is how many there may be; zero: as many as suit the process.
	Connections int
	// Cluster is nil for a server that is alone.
	Cluster *Cluster

	member   *Member       // of Cluster, once it is enrolled
	scouting bool          // it runs without JetStream: see scout
	unheard  bool          // it runs without a listener: see recoverRings
	rings    *ring.Folder  // set when it starts
	frozen   chan struct{} // signalled when a shortage freezes a stream; nil: nobody waits for that
}

func (cfg Config) connections() int { return cmp.Or(cfg.Connections, connectionsFor(filesMax())) }

func (cfg Config) fsync() func(*os.File) error {
	if cfg.Fsync != nil {
		return cfg.Fsync
	}
	return (*os.File).Sync
}

func (cfg Config) withRings() Config {
	if cfg.rings == nil {
		cfg.rings = ring.In(cmp.Or(cfg.FS, vfs.OS()), cfg.Dir, cfg.Log)
	}
	return cfg
}

// Server is an embedded NATS server.
type Server struct {
	server atomic.Pointer[server.Server] // replaced by a restart: see restart.go
	cfg    Config
	own    *keys.Key // of this process's connections
	door   *door
	sync   SyncMode
	files  *streamFiles
	limit  int             // of connections
	lost   map[string]bool // streams that were not recovered at the start

	stopRestarter func() // nil if there is none
}

func (s *Server) srv() *server.Server { return s.server.Load() }

// Start runs a server and returns once it takes connections and its way of syncing
// was proven. An address that stays taken is a [syscall.EADDRINUSE].
func Start(ctx context.Context, cfg Config) (*Server, error) {
	cfg, err := cfg.withEra()
	if err != nil {
		return nil, err
	}
	if err := admit(cfg); err != nil {
		return nil, err
	}
	if cfg.Cluster != nil {
		return startMember(ctx, cfg)
	}
	cfg = cfg.withRings()
	if err := recoverRings(ctx, cfg); err != nil {
		return nil, err
	}
	cfg.frozen = make(chan struct{}, 1)
	s, err := startWith(ctx, cfg, func(*Server) {})
	if err == nil {
		s.startRestarter(ctx)
	}
	return s, err
}

// startWith is Start; prepare is called before the probe.
func startWith(ctx context.Context, cfg Config, prepare func(*Server)) (*Server, error) {
	if cfg.Sync != SyncFiles {
		return runUnnoted(ctx, cfg)
	}
	s, err := run(ctx, cfg)
	if err != nil {
		return nil, err
	}
	prepare(s)
	if err := s.probe(ctx); err != nil {
		if ctx.Err() != nil {
			s.Stop()
			return nil, ctx.Err()
		}
		cfg.Log.Warn("the store of this NATS server is not as expected; syncing every message instead", "error", err)
		s.Stop()
		cfg.Sync = SyncAlways
		return runUnnoted(ctx, cfg)
	}
	mended, err := mendTorn(ctx, s, cfg)
	if err != nil {
		s.Stop()
		return nil, err
	}
	return mended, nil
}

// runUnnoted runs a server in a mode that keeps no notes of what it has promised.
func runUnnoted(ctx context.Context, cfg Config) (*Server, error) {
	if err := dropPromises(cfg); err != nil {
		return nil, err
	}
	return run(ctx, cfg)
}

func run(ctx context.Context, cfg Config) (*Server, error) {
	own, err := keys.New()
	if err != nil {
		return nil, err
	}
	door := newDoor(cfg, own)
	srv, err := listen(ctx, cfg, own, door)
	if err != nil {
		return nil, err
	}
	return running(srv, cfg, own, door), nil
}

func running(srv *server.Server, cfg Config, own *keys.Key, door *door) *Server {
	files := newStreamFiles(streamsFolder(cfg.Dir), filepath.Join(cfg.Dir, promisedFolder))
	files.fsync = cfg.fsync()
	s := &Server{cfg: cfg.withRings(), own: own, door: door, sync: cfg.Sync, files: files, limit: cfg.connections()}
	s.server.Store(srv)
	s.lost = s.lostStreams()
	return s
}

func streamsFolder(dir string) string {
	return filepath.Join(dir, server.JetStreamStoreDir, account, "streams")
}

// HasStream reports whether a server's folder ([Config].Dir) has a stream. The server need not run.
func HasStream(dir, stream string) (bool, error) {
	_, err := os.Stat(filepath.Join(streamsFolder(dir), stream))
	if errors.Is(err, fs.ErrNotExist) {
		return exists(filepath.Join(streamsFolder(asideStore(dir)), stream)) // while it grows into a cluster
	}
	return err == nil, err
}

// options goes through the server's own configuration language, because accounts that
// are built by hand miss JetStream when the server restarts.
func options(cfg Config, own *keys.Key) (*server.Options, error) {
	host, port, err := net.SplitHostPort(cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("NATS address %q: %w", cfg.Listen, err)
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("NATS address %q: %w", cfg.Listen, err)
	}
	opts := &server.Options{}
	if err := opts.ProcessConfigString(accounts(cfg, own)); err != nil {
		return nil, fmt.Errorf("configure NATS server: %w", err)
	}
	opts.ServerName = cfg.Name
	opts.Host, opts.Port = host, int(number)
	if number == 0 {
		opts.Port = server.RANDOM_PORT
	}
	opts.JetStream, opts.StoreDir = !cfg.scouting, cfg.Dir
	opts.JetStreamMaxStore, opts.JetStreamMaxMemory = storeUnlimited, memoryMax
	opts.MaxPayload, opts.MaxPending, opts.MaxConn = maxPayload, maxPending, cfg.connections()
	opts.SyncInterval, opts.SyncAlways = lazySync, cfg.Sync == SyncAlways
	if cfg.Sync == SyncNever {
		opts.SyncInterval = relaxedSync
	}
	opts.TLSConfig, opts.TLS, opts.TLSTimeout = cfg.TLS.Clone(), cfg.TLS != nil, tlsTime.Seconds()
	opts.AlwaysEnableNonce = cfg.Auth
	opts.NoSigs, opts.DontListen = true, cfg.unheard
	opts.NoLog = false
	if cfg.Cluster == nil {
		return opts, nil
	}
	if !electionsShortened {
		cfg.Log.Warn("the elections of this NATS server cannot be shortened: a take-over may need 12 s")
	}
	return opts, cfg.Cluster.configure(opts)
}

// SyncMode returns how the server makes messages safe.
func (s *Server) SyncMode() SyncMode { return s.sync }

// URL returns where clients reach the server.
func (s *Server) URL() string { return s.srv().ClientURL() }

// InProcess returns an option that connects a client without a socket, as the process's own
// user, who may do everything.
func (s *Server) InProcess() nats.Option {
	return func(o *nats.Options) error {
		for _, option := range append(s.Key().Options(), nats.InProcessServer(insider{s})) {
			if err := option(o); err != nil {
				return err
			}
		}
		return nil
	}
}

// Key returns the key of the process's own user; nil where everybody is let in.
func (s *Server) Key() *keys.Key {
	if !s.cfg.Auth {
		return nil
	}
	return s.own
}

// Dial connects somebody who speaks NATS' protocol without a socket, and comes in with Key.
func (s *Server) Dial() (net.Conn, error) { return s.srv().InProcessConn() }

// Stop shuts the server down and waits until its files are closed. A member first hands the groups that it leads to
// others, so that they need no election.
func (s *Server) Stop() {
	if m := s.Member(); m != nil {
		m.stop()
	}
	if s.stopRestarter != nil {
		s.stopRestarter()
	}
	shutDown(s.srv())
}

// shutDown also takes the log away: the server does not wait for all its goroutines, and its health check would
// still warn that it is not running.
func shutDown(srv *server.Server) {
	srv.Shutdown()
	srv.WaitForShutdown()
	srv.SetLoggerV2(nil, false, false, false)
}

// serverLog passes the server's log on. Its notices are details here.
type serverLog struct {
	log    *slog.Logger
	limits *limits
	frozen chan<- struct{}
}

func newServerLog(cfg Config) serverLog {
	return serverLog{cfg.Log, &limits{log: cfg.Log, connections: cfg.connections(), told: map[string]time.Time{}}, cfg.frozen}
}

func (l serverLog) Noticef(format string, v ...any) {
	l.log.Debug("nats server", "detail", fmt.Sprintf(format, v...))
}

func (l serverLog) Warnf(format string, v ...any) {
	if detail := fmt.Sprintf(format, v...); !l.limits.tellOfRoute(detail) {
		l.log.Warn("nats server", "detail", detail)
	}
}
func (l serverLog) Fatalf(format string, v ...any) { l.Errorf(format, v...) }
func (l serverLog) Errorf(format string, v ...any) {
	detail := fmt.Sprintf(format, v...)
	if frozenByShortage(detail) {
		select {
		case l.frozen <- struct{}{}:
		default:
		}
	}
	if l.limits.tell(detail) || l.limits.tellOfRoute(detail) {
		return
	}
	if strings.Contains(detail, "authentication error") || strings.Contains(detail, "TLS handshake error") {
		l.log.Warn("nats server refused a connection", "detail", detail) // a stranger is no failure of ours
		return
	}
	l.log.Error("nats server", "detail", detail)
}
func (l serverLog) Debugf(string, ...any) {}
func (l serverLog) Tracef(string, ...any) {}
