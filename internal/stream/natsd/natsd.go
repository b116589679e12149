// Package natsd runs a NATS server with JetStream inside the process, and makes the messages that its streams have
// acknowledged survive power loss.
//
// # Terms
//
//   - store: here the server's JetStream folder, not a copy of a directory. Each stream is a series of block files.
//   - route: a connection between two servers of a cluster. A neighbour is the server at a listed route address.
//   - meta group: the Raft group of all servers, which places the streams. Its leader is the meta leader.
//   - roll call: a member's request for a status report from every member.
//   - stamp: a time that a member keeps advancing in its store, by which an older copy of the store is detected.
//   - growth: moving a single server's streams into a cluster. A rescue is the reverse, and begins a new era of the
//     site.
//
// # How the log is synced
//
// JetStream has no call that syncs a stream. There are two ways, and both are here:
//
//   - [SyncFiles] (the default): the server runs with its ordinary lazy sync, under which every acknowledged message
//     has been written to a block file, and [Server.Sync] fsyncs the block files that changed since the last call. A
//     write that is not flushed costs no fsync, and one fsync covers all writes before it.
//   - [SyncAlways]: the server fsyncs each message before it acknowledges it.
//
// Measured with `tidemark bench append` on a disk with a cheap fsync, the first way appends unflushed batches about
// three times as fast and is equal for flushed ones; with an expensive fsync the difference grows. It depends on how
// this server version stores a stream, so [Start] verifies it with a probe message, and falls back to SyncAlways if the
// probe is not found in a block file. Trimming is part of the contract: the server may rewrite blocks without
// syncing them, see [Server.Trimmed].
//
// After a power cut a journal may have a hole where one unsynced block ends and the next begins. [Start] repairs it
// (sync.go), and then replays front logs into their journals (front.go). A single server restarts itself when a full
// disk has frozen a stream and has space again (restart.go).
//
// # A second listener
//
// The server has one listener for clients. [Server.Relay] serves another over in-process connections (relay.go).
// [Server.Serve] hands it the sockets of another (serve.go).
//
// # Admission
//
// With [Config].Auth, a client needs a key (users.go). Without it, and on routes without a secret, the user at the other
// end of the connection decides (localusers.go).
//
// # What the server would destroy
//
// The server deletes or truncates what it cannot read. Package [jsfile], which alone knows the server's files and
// texts, checks the store before each start and protects it during one. The server reports errors only in its log
// (log.go). replace.go replaces damaged streams, and delete.go removes the files that the server leaves of deleted ones.
//
// # A cluster
//
// With [Config].Cluster the server is a [Member], and always syncs each message, because a replicated stream
// acknowledges messages that are in no block file yet. All members derive the keys for their routes from one secret.
// Before a member runs, its folder and its neighbours must agree with its name and its site.
//
//	cluster.go      configuration, elections, routes, neighbours
//	member.go       start, the record of removed nodes, the site's keys
//	roll.go         the members' status reports; followers that do not catch up
//	placement.go    removing a server; spreading replicas over zones
//	voting.go       a member with an older copy of its folder does not vote
//	gaps.go         nor does one that was away while the site continued with such a copy
//	lostrecords.go  nor does one that has lost records, until a majority has them
//	voter.go        carries out those rules, and stamps the store
//	routegate.go    a new route stays closed until its two ends have compared their stamps
//	logends.go      how far its logs have reached, by which lost records are found
//	quarantine.go   the stores that a member has given up
//	restart.go      a member starts JetStream, recovers from a failed disk, and resigns if its disk hangs
//
// # From one server to a cluster
//
// [Start] refuses to open a single server's store in a cluster. [Grow] brings it into a cluster of empty servers, which
// wait for that in [Server.AwaitSite]. grow.go has the stages and files, growstreams.go the streams and their checks,
// and growhandshake.go the agreement between the nodes.
//
// # From a cluster to one server
//
// [BeginRescue] turns one member's store into a single server's, including the messages that only its Raft logs hold.
// The lost members are refused while it runs alone, and are kept out of the cluster that grows from it (rescue.go).
package natsd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/auth/localusers"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/internal/stream/natsd/jsfile"
)

// SyncMode selects how acknowledged messages become safe.
type SyncMode string

// The sync modes; see the package comment.
const (
	SyncFiles  SyncMode = "files"
	SyncAlways SyncMode = "always"
	// SyncNever leaves it to the operating system: for a durability of "relaxed".
	SyncNever SyncMode = "never"
)

const (
	// The server's own timer syncs a file even of an idle stream. Only under [SyncNever] does safety depend on it;
	// otherwise it closes idle files and compacts small blocks.
	lazySyncInterval, relaxedSyncInterval = time.Hour, 2 * time.Minute

	maxPayload = 2 << 20         // bytes; twice events.MessageBytesMax
	maxPending = 128 << 20       // bytes queued to one slow connection before it is cut
	tlsTimeout = 5 * time.Second // for a handshake
	// storeUnlimited lets the streams' byte limits add up to more than the disk: they
	// are bounds for each journal, not reservations. The space guard of the journal
	// service watches the disk itself.
	storeUnlimited = 1 << 60
	memoryMax      = 64 << 20 // bytes of streams and consumers that are kept in memory
)

// Config describes the server to run.
type Config struct {
	Name   string // of the server, unique among linked servers
	Dir    string // the folder that holds the streams
	Listen string // HOST:PORT; port 0 takes a free one
	Sync   SyncMode
	Log    *slog.Logger
	// Advertise is the HOST:PORT that a cluster tells its clients for this server; empty: where it listens.
	Advertise string
	// Auth admits only Users. Without it, every client that LocalUsers admits may do everything.
	Auth  bool
	Users []grants.User
	// LocalUsers says which users may connect without Auth, and as a server of a cluster without a secret.
	LocalUsers localusers.Rule
	// UsersPending is set if the users are not known at the start. No key is then refused before [Server.SetUsers].
	UsersPending bool
	// TLS configures the listener; nil is plain text.
	TLS *tls.Config
	// Fsync syncs an open file or folder; nil uses the operating system's.
	Fsync func(*os.File) error
	// FS holds the front logs, and writes a member's records; nil is the operating system's.
	FS vfs.FS
	// Connections is the connection limit; zero derives it from the process's file limit.
	Connections int
	// Outbound lowers the bytes that are queued for a slow connection, unless it is zero.
	Outbound int
	// Cluster is nil for a single server.
	Cluster *Cluster

	member      *Member       // of Cluster, set by startMember
	withheld    bool          // see startServer
	noJetStream bool          // see awaitEmptyNodes
	noListener  bool          // see recoverRings
	rings       *ring.Folder  // set when it starts
	frozen      chan struct{} // signalled when lack of space freezes a stream; nil: there is no receiver
}

func (cfg Config) connections() int { return cmp.Or(cfg.Connections, connectionsFor(filesMax())) }

func (cfg Config) store() jsfile.Store {
	if cfg.Fsync == nil {
		cfg.Fsync = (*os.File).Sync
	}
	return jsfile.Store{Dir: cfg.Dir, Log: cfg.Log, Fsync: cfg.Fsync, Decode: decodeStreamState}
}

func (cfg Config) fs() vfs.FS { return cmp.Or(cfg.FS, vfs.OS()) }

func (cfg Config) withRings() Config {
	if cfg.rings == nil {
		cfg.rings = ring.In(cfg.fs(), cfg.Dir, cfg.Log)
	}
	return cfg
}

// Server is an embedded NATS server.
type Server struct {
	server  atomic.Pointer[server.Server] // replaced by a restart: see restart.go
	cfg     Config
	own     *keys.Key // of this process's connections
	auth    *authenticator
	sync    SyncMode
	files   *jsfile.Syncer
	address string          // cfg.Listen, with the port that the system may have chosen
	limit   int             // of connections
	lost    map[string]bool // streams that were not recovered at the start

	offers        atomic.Pointer[nats.Conn] // see AwaitSite
	stopRestarter func()                    // nil if there is none
	endpoint      api.Endpoint              // see SetEndpoint
	notListening  atomic.Value              // a string: see SetNotListening
}

func (s *Server) srv() *server.Server { return s.server.Load() }

// Start runs a server, and returns once it accepts connections and its sync mode is verified. If the address stays in
// use, the error is [syscall.EADDRINUSE].
func Start(ctx context.Context, cfg Config) (*Server, error) {
	cfg, err := cfg.withEra()
	if err != nil {
		return nil, err
	}
	if err := checkStartable(cfg); err != nil {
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

// startWith starts a single server. In the mode [SyncFiles] it publishes a probe message, to verify that acknowledged
// messages are in the files that it will sync. If they are not, it restarts the server in the mode [SyncAlways].
// Otherwise it repairs the journals in which a power cut has left holes. prepare is called just before the probe.
func startWith(ctx context.Context, cfg Config, prepare func(*Server)) (*Server, error) {
	if cfg.Sync != SyncFiles {
		return runWithoutMarkers(ctx, cfg)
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
		return runWithoutMarkers(ctx, cfg)
	}

	repaired, err := repairTorn(ctx, s, cfg)
	if err != nil {
		s.Stop()
		return nil, err
	}
	return repaired, nil
}

// runWithoutMarkers runs a server in a mode other than [SyncFiles]. It first deletes the sync markers, the files that
// record how far each journal was synced. Only SyncFiles keeps them up to date.
func runWithoutMarkers(ctx context.Context, cfg Config) (*Server, error) {
	if err := cfg.store().DropMarkers(); err != nil {
		return nil, err
	}
	return run(ctx, cfg)
}

// run starts a server with a new key for this process. It neither checks nor repairs the store.
func run(ctx context.Context, cfg Config) (*Server, error) {
	own, err := keys.New()
	if err != nil {
		return nil, err
	}
	auth := newAuthenticator(cfg, own)
	srv, err := listen(ctx, cfg, own, auth)
	if err != nil {
		return nil, err
	}
	return newServer(srv, cfg, own, auth), nil
}

// newServer wraps a NATS server that has just started.
func newServer(srv *server.Server, cfg Config, own *keys.Key, auth *authenticator) *Server {
	s := &Server{
		cfg:   cfg.withRings(),
		own:   own,
		auth:  auth,
		sync:  cfg.Sync,
		files: jsfile.NewSyncer(cfg.store()),
		limit: cfg.connections(),
	}
	s.server.Store(srv)
	if bound, ok := srv.Addr().(*net.TCPAddr); ok {
		host, _, _ := net.SplitHostPort(cfg.Listen) // the server listens there
		s.address = net.JoinHostPort(host, strconv.Itoa(bound.Port))
	}
	s.lost = s.lostStreams()
	return s
}

// closedClientsMax bounds the closed connections that the server remembers for its monitor. Each command leaves one, and
// the default of 10,000 takes about 8 MiB.
const closedClientsMax = 256

// options builds the server's options. The accounts go through the server's configuration parser, because accounts that
// are built by hand lose JetStream when the server restarts.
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
	opts.Host = host
	opts.Port = int(number)
	opts.ClientAdvertise = cfg.Advertise
	if number == 0 {
		opts.Port = server.RANDOM_PORT
	}

	opts.JetStream = !cfg.noJetStream
	opts.StoreDir = cfg.Dir
	opts.JetStreamMaxStore = storeUnlimited
	opts.JetStreamMaxMemory = memoryMax
	opts.MaxPayload = maxPayload
	opts.MaxPending = int64(memory.Cap(maxPending, cfg.Outbound))
	opts.MaxConn = cfg.connections()
	opts.MaxClosedClients = closedClientsMax
	opts.SyncInterval = lazySyncInterval
	opts.SyncAlways = cfg.Sync == SyncAlways
	if cfg.Sync == SyncNever {
		opts.SyncInterval = relaxedSyncInterval
	}

	opts.TLSConfig = cfg.TLS.Clone()
	opts.TLS = cfg.TLS != nil
	opts.TLSTimeout = tlsTimeout.Seconds()
	opts.AlwaysEnableNonce = true
	opts.NoSigs = true
	opts.DontListen = cfg.noListener
	opts.NoLog = false

	if cfg.Cluster == nil {
		return opts, nil
	}
	if !electionsShortened {
		cfg.Log.Warn("the elections of this NATS server cannot be shortened: a take-over may need 12 s")
	}
	if cfg.Cluster.Secret == "" {
		opts.CustomRouterAuthentication = userCheck(cfg.LocalUsers.Guard(cfg.Log))
	}
	if cfg.member != nil && (!cfg.withheld || cfg.member.voter.wasAdmitted()) { // then its services run, and may append
		opts.Cluster.Permissions = closedRoute()
	}
	return opts, cfg.Cluster.configure(opts)
}

// SyncMode returns how the server makes messages safe.
func (s *Server) SyncMode() SyncMode { return s.sync }

// URL returns where clients reach the server.
func (s *Server) URL() string { return s.srv().ClientURL() }

// InProcess returns an option that connects a client without a socket, as the process's own user, which has all
// permissions.
func (s *Server) InProcess() nats.Option {
	return func(o *nats.Options) error {
		for _, option := range append(s.Key().Options(), nats.InProcessServer(inProcessProvider{s})) {
			if err := option(o); err != nil {
				return err
			}
		}
		return nil
	}
}

// Key returns the key of the process's own user; nil without authentication.
func (s *Server) Key() *keys.Key {
	if !s.cfg.Auth {
		return nil
	}
	return s.own
}

// Dial opens an in-process connection for a caller that speaks the NATS protocol and authenticates with Key.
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
	if nc := s.offers.Load(); nc != nil {
		nc.Close()
	}
	shutDown(s.srv())
	if m := s.Member(); m != nil {
		m.voter.stampAtStop()
	}
}

// shutDown stops a server and waits for it. It also removes the logger: the server does not wait for all its
// goroutines, and its health check would still warn that it is not running.
func shutDown(srv *server.Server) {
	srv.Shutdown()
	srv.WaitForShutdown()
	srv.SetLoggerV2(nil, false, false, false)
}

// Healthy returns an error only for a fault that a restart of the server would repair: the server does not accept
// connections, JetStream has shut down, or a stream stores nothing after an I/O error. A stream that could not be
// recovered at the start does not count, because the next start would not recover it either.
func (s *Server) Healthy() error {
	if m := s.Member(); m != nil {
		return m.storeFault()
	}
	for _, e := range s.faults() {
		if e.Stream == "" || !s.lost[e.Stream] {
			return errors.New(e.Error)
		}
	}
	return nil
}

func (s *Server) faults() []server.HealthzError {
	return s.srv().Healthz(&server.HealthzOptions{Details: true}).Errors
}

// lostStreams returns the streams that a server which has just started could not recover.
func (s *Server) lostStreams() map[string]bool {
	lost := map[string]bool{}
	for _, e := range s.faults() {
		lost[e.Stream] = true
	}
	return lost
}

// SetEndpoint sets what the server's report says about how other hosts reach it. It must be called before Handlers.
func (s *Server) SetEndpoint(e api.Endpoint) { s.endpoint = e }

// Handlers returns the request handlers for processes that use this server over the network: to sync a stream, to
// report on the server and, in a cluster, to list and remove servers. The report includes siteKey, the public half of
// the site's key, which those processes must have.
func (s *Server) Handlers(siteKey string) []rpc.Handler {
	handlers := []rpc.Handler{
		api.LogSync.Handle(func(ctx context.Context, r api.LogSyncRequest) (api.Nothing, error) {
			if err := events.CheckName(r.Stream); err != nil {
				return api.Nothing{}, fault.New(fault.Usage, "stream: %w", err)
			}
			if r.CloseFront {
				return api.Nothing{}, s.closeFrontForOther(ctx, r.Stream)
			}
			if r.Trimmed {
				return api.Nothing{}, s.Trimmed(ctx, r.Stream)
			}
			return api.Nothing{}, s.Sync(ctx, r.Stream)
		}),
		api.LogDamaged.Handle(func(context.Context, api.Nothing) (api.DamagedBlocks, error) {
			return api.DamagedBlocks{
				Node:    s.cfg.Name,
				Folders: jsfile.DamagedCopies(s.cfg.Dir),
				Log:     new(s.info("")),
				Links:   s.Member().links(),
			}, nil
		}),
		api.LogInfo.Handle(func(context.Context, api.Nothing) (api.LogInfoReply, error) {
			return s.info(siteKey), nil
		}),
	}
	if m := s.Member(); m != nil {
		handlers = append(handlers, api.ServerRemove.Handle(m.Remove), m.listHandler())
	}
	return handlers
}

// info returns the server's report on its sync mode, its connections and its disk. siteKey is the public half of the
// site's key, which the report passes on; it may be empty.
func (s *Server) info(siteKey string) api.LogInfoReply {
	open, limit := s.Connections()
	free, total, _ := diskspace.Free(s.cfg.Dir) // zero means unknown
	notListening, _ := s.notListening.Load().(string)
	return api.LogInfoReply{
		Sync:             string(s.sync),
		Connections:      open,
		ConnectionsMax:   limit,
		SiteKey:          siteKey,
		DiskBytes:        total,
		DiskFree:         free,
		Limits:           diskspace.Limits(s.cfg.Dir),
		Endpoint:         s.endpoint,
		NotListening:     notListening,
		FullDisk:         diskspace.FullDisk(diskspace.Watch(s.cfg.Dir).CheckLog(diskspace.Recovery)),
		RefusedFrontLogs: s.cfg.rings.Refused(),
	}
}
