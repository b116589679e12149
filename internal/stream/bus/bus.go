// Package bus is the only access to JetStream: it publishes facts durably, follows streams without gaps, and appends to
// journals with a fence.
//
// It gives services three guarantees:
//
//   - A publish that has returned is as durable as the site promises: logged, and synced through the [Syncer].
//   - A reader receives every message of a stream exactly once and in order, or an error. The bus checks the sequences,
//     because JetStream skips messages that it cannot read.
//   - An append names the sequence that it expects to follow, so the log itself refuses a writer that was overtaken
//     ([ErrOvertaken]). An append whose acknowledgement was lost is looked up, never repeated blindly.
//
// A busy log on an in-process server gets a dedicated connection, which the appending goroutine reads and writes itself
// (direct.go). That only makes appends cheaper: after any failure there, the append is looked up and retried over the
// client library's connection.
//
// # In a cluster
//
// The guarantees are the same, and callers notice an election only as a delay. A bus detects by itself whether streams
// are replicated.
//
//   - A request without a reply is resent, immediately when its stream has a new leader (retry.go, cluster.go). After
//     the timeout the error is [ErrNoQuorum]. Readers wait indefinitely.
//   - A message is stored once, however often it is sent, and a refusal counts only when the stream holds the
//     conflicting message (replicated.go).
//   - The end of a stream, the last message of a subject and the absence of a message are accepted only from a leader
//     with recent contact to a majority. That depends on timing, so it is no proof: only an accepted write is.
//   - The leader serves the readers, which move to each new leader (roaming.go).
package bus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/redact"
)

// Relaxed is the durability level at which a power loss may lose writes that were reported as safe.
const Relaxed = "relaxed"

// Syncer makes the messages that a stream has acknowledged survive power loss.
type Syncer interface {
	// Sync returns when every message acknowledged before the call is safe.
	Sync(ctx context.Context, stream string) error
	// Trimmed must follow each purge of a stream's head.
	Trimmed(ctx context.Context, stream string) error
}

// Unsynced is the Syncer of a log that syncs itself (sync_always, a quorum), or that the operator wants unsynced.
type Unsynced struct{}

// Sync implements [Syncer].
func (Unsynced) Sync(ctx context.Context, _ string) error { return ctx.Err() }

// Trimmed implements [Syncer].
func (Unsynced) Trimmed(ctx context.Context, _ string) error { return ctx.Err() }

// Space is the disks that journals and images are written to: a [*diskspace.Disks].
type Space interface {
	// Check returns an error while there is no space for a use.
	Check(u diskspace.Use) error
	// CheckLog is Check for data that is written only to a log.
	CheckLog(u diskspace.Use) error
	// Fits returns an error if so many more bytes in logs would leave too little space for data.
	Fits(bytes uint64) error
	// Account returns an account for one directory's bytes in flight; it may be nil.
	Account() *diskspace.Account
	// Wrote counts bytes that were written without being in an account.
	Wrote(bytes int)
	Sparing
}

// Sparing reports the spare disk space that a journal's history and background work may use.
type Sparing interface {
	// Spare returns how many more bytes history may use.
	Spare() uint64
	// SpareBackground returns how many bytes background work could still add to images.
	SpareBackground() uint64
	// FitsBackground returns an error unless background work may add so many bytes.
	FitsBackground(bytes uint64) error
	// Freed reports that space was freed.
	Freed()
}

const (
	reconnectDelay = 250 * time.Millisecond
	pingInterval   = 2 * time.Second // with pingsLost, detects a black hole within 6 s
	pingsLost      = 2
	requestTimeout = 5 * time.Second
)

// Config describes how to reach a site's NATS.
type Config struct {
	Name  string // of the connection, as the server's monitoring shows it
	URL   string // empty for an in-process server, which Options then names
	Creds string // path of a credentials file, or empty; see [keys.Credentials]
	CA    string // path of the authorities that a server's certificate is checked with; empty: the system's
	// Key authenticates at an in-process server; nil if that needs no authentication.
	Key    *keys.Key
	Syncer Syncer // nil is Unsynced
	// Space checks that there is disk space for appends. Nil admits everything.
	Space Space
	Log   *slog.Logger
	// PullBytes is how much a reader of a stream requests at a time; zero is 16 MiB.
	PullBytes int
	// PeerUser is set if the server belongs to another site, which does not allow peer users to pull.
	Guest bool
	// Dial opens another connection to an in-process server, for a busy log. It is nil if there is no such server.
	Dial func() (net.Conn, error)
	// Replicas is how many servers keep each new stream; zero is one.
	Replicas int
	// Options are added to the connection's.
	Options []nats.Option
}

// Bus is a connection to a site's NATS.
type Bus struct {
	nc     *nats.Conn
	js     jetstream.JetStream
	syncer Syncer
	space  Space
	dial   func() (net.Conn, error)
	key    *keys.Key
	log    *slog.Logger
	// pullBytes is how much a reader requests at a time: the server closes a connection that has more than 64 MiB
	// outstanding.
	pullBytes  int
	peerUser   bool
	cfg        Config      // see ConnectOptions
	replicates atomic.Bool // see clustered
	elections  elections
}

// ConnectError is a failure to reach a server.
type ConnectError struct {
	URL string
	Err error
}

// Error names the server and the cause.
func (e *ConnectError) Error() string { return fmt.Sprintf("connect to NATS at %s: %v", e.URL, e.Err) }

// Unwrap returns the cause.
func (e *ConnectError) Unwrap() error { return e.Err }

// Connect connects to the server. It returns an error if the first attempt fails; after that the connection reconnects
// indefinitely.
func Connect(cfg Config) (*Bus, error) {
	opts, err := options(cfg)
	if err != nil {
		return nil, err
	}
	nc, err := Reach(cfg.URL, opts...)
	if err != nil {
		return nil, &ConnectError{redact.URL(cfg.URL), redact.Error(err)}
	}
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(requestTimeout), jetstream.WithPublishAsyncTimeout(requestTimeout))
	if err != nil {
		nc.Close()
		return nil, fmt.Errorf("set up JetStream: %w", err)
	}
	b := &Bus{nc: nc, syncer: cfg.Syncer, space: cfg.Space, dial: cfg.Dial, key: cfg.Key, log: cfg.Log, pullBytes: pullBytes, peerUser: cfg.Guest, cfg: cfg}
	b.js = retryingJS{js, b}
	b.clustered() // check now, while the connection is up
	if b.syncer == nil {
		b.syncer = Unsynced{}
	}
	if cfg.PullBytes > 0 {
		b.pullBytes = cfg.PullBytes
	}
	if b.space == nil {
		b.space = (*diskspace.Disks)(nil)
	}
	return b, nil
}

func options(cfg Config) ([]nats.Option, error) {
	connect, err := connectOptions(cfg)
	ping := pingInterval
	if cfg.Dial != nil {
		ping = nats.DefaultPingInterval // there is no black hole inside a process
	}
	return append([]nats.Option{
		nats.Name(cfg.Name),
		nats.MaxReconnects(-1),
		nats.ReconnectWait(reconnectDelay),
		nats.ReconnectBufSize(-1), // nothing is sent again blindly
		nats.PingInterval(ping),
		nats.MaxPingsOutstanding(pingsLost),
		Reporting(cfg.Log),
	}, connect...), err
}

// ConnectOptions returns the URL and options with which another connection reaches the same server as the same user.
func (b *Bus) Entrance() (url string, options []nats.Option, err error) {
	options, err = connectOptions(b.cfg)
	return b.cfg.URL, options, err
}

func connectOptions(cfg Config) ([]nats.Option, error) {
	opts := slices.Concat(cfg.Options, cfg.Key.Options())
	if cfg.Creds != "" {
		credentials, err := keys.Credentials(cfg.Creds)
		if err != nil {
			return nil, err
		}
		opts = append(opts, credentials...)
	}
	if cfg.CA != "" {
		trust, err := keys.Trust(cfg.CA)
		if err != nil {
			return nil, err
		}
		opts = append(opts, keys.Trusting(trust))
	}
	return opts, nil
}

// Reporting returns an option that logs a connection's asynchronous errors.
func Reporting(log *slog.Logger) nats.Option {
	return nats.ErrorHandler(func(_ *nats.Conn, sub *nats.Subscription, err error) { Report(log, sub, err) })
}

// Report logs an asynchronous error of a connection. It is the only sign of a forbidden publish, whose sender just
// times out.
func Report(log *slog.Logger, sub *nats.Subscription, err error) {
	subject := ""
	if sub != nil {
		subject = sub.Subject
	}
	if errors.Is(err, nats.ErrPermissionViolation) {
		log.Error("NATS refuses what this user may not do", "error", err, "subject", subject)
		return
	}
	log.Warn("nats connection", "error", err, "subject", subject)
}

// Conn returns the connection, for requests and for messages that are not stored.
func (b *Bus) Conn() *nats.Conn { return b.nc }

// Replicas returns how many servers keep each new stream.
func (b *Bus) Replicas() int { return max(b.cfg.Replicas, 1) }

// CheckSpace returns [ErrFull] while the disks that this process watches lack space for a use.
func (b *Bus) Room(u diskspace.Use) error { return full(b.space.Check(u)) }

// Spare returns how many more bytes history may use on the fullest disk; [math.MaxUint64] if that is not known.
func (b *Bus) Spare() uint64 { return b.space.Spare() }

// SpareBackground returns how many bytes background work could still add to images; [math.MaxUint64] if that is
// not known.
func (b *Bus) SpareBackground() uint64 { return b.space.SpareBackground() }

// FitsBackground returns [ErrFull] unless background work may add so many bytes to images.
func (b *Bus) FitsBackground(bytes uint64) error { return full(b.space.FitsBackground(bytes)) }

// Account returns an account for one directory's bytes in flight to the disks of this process.
func (b *Bus) Account() *diskspace.Account { return b.space.Account() }

// checkLogSpace is CheckSpace for data that is written only to a log. It keeps a full disk from freezing streams.
func (b *Bus) checkLogSpace() error { return full(b.space.CheckLog(diskspace.Recovery)) }

// Fits returns [ErrFull] if so many more bytes in a log would leave too little space for data.
func (b *Bus) Fits(bytes uint64) error { return full(b.space.Fits(bytes)) }

func full(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}
	return nil
}

// Wrote counts written bytes that are in no [Log.Account].
func (b *Bus) Wrote(bytes int) { b.space.Wrote(bytes) }

// Close closes the connection. Unacknowledged publishes may or may not be stored.
func (b *Bus) Close() { b.nc.Close() }

// EnsureStreams creates the streams that are missing.
func (b *Bus) EnsureStreams(ctx context.Context, streams []events.Stream) error {
	for _, s := range streams {
		if _, err := b.js.Stream(ctx, s.Name); err == nil {
			continue
		} else if !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("look for stream %s: %w", s.Name, err)
		}
		// If another process has just created the stream, its configuration stays.
		cfg := replicated(streamConfig(s), b.Replicas())
		if _, err := b.js.CreateStream(ctx, cfg); err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
			return b.limitError("create", s, err)
		}
		if err := b.syncer.Sync(ctx, s.Name); err != nil {
			return fmt.Errorf("create stream %s: %w", s.Name, err)
		}
	}
	return nil
}

func streamConfig(s events.Stream) jetstream.StreamConfig {
	cfg := jetstream.StreamConfig{
		Name:        s.Name,
		Subjects:    s.Subjects,
		Storage:     jetstream.FileStorage,
		Retention:   jetstream.LimitsPolicy,
		Discard:     jetstream.DiscardNew,
		MaxBytes:    s.MaxBytes,
		MaxMsgs:     -1,
		AllowDirect: true,
		DenyDelete:  true,
		Replicas:    1,
	}
	if s.MaxBytes == 0 {
		cfg.MaxBytes = -1
	}
	if s.LastPerSubject {
		cfg.MaxMsgsPerSubject = 1
	}
	if s.Rolling {
		cfg.Discard = jetstream.DiscardOld
	}
	return cfg
}

// Publish stores a fact and returns its sequence once it is durable. It waits at most [requestTimeout] for the
// acknowledgement, or [quorumTimeout] in a cluster. After [ErrFull] nothing was stored. After any other error,
// including that of ctx, the fact may or may not be stored.
func (b *Bus) Publish(ctx context.Context, stream string, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, nil)
}

// PublishAfter is Publish on the condition that the stream's last sequence is last, 0 for an empty stream. After
// [ErrOvertaken] another writer has published meanwhile, and nothing was stored.
func (b *Bus) PublishAfter(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{last: last})
}

// PublishOver is Publish on the condition that the last message of the fact's subject has the sequence last, 0 for
// none. Otherwise it returns [ErrOvertaken].
func (b *Bus) PublishOver(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{f.Subject(), last})
}

// PublishWhile is Publish on the condition that the last message of the given subject has the sequence last, 0 for
// none. Otherwise it returns [ErrOvertaken].
func (b *Bus) PublishWhile(ctx context.Context, stream, subject string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{subject, last})
}

func (b *Bus) publish(ctx context.Context, stream string, f events.Fact, c *condition) (uint64, error) {
	data, err := events.Marshal(f)
	if err != nil {
		return 0, err
	}
	// If other servers store the fact too, a node with a full disk must be able to report that.
	if err := b.checkLogSpace(); err != nil && b.Replicas() == 1 {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	seq, err := b.storeOne(ctx, stream, c, c.message(stream, f.Subject(), data))
	if err != nil {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	if err := b.syncer.Sync(ctx, stream); err != nil {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	return seq, nil
}

func (b *Bus) storeOne(ctx context.Context, stream string, c *condition, m *nats.Msg) (uint64, error) {
	if b.clustered() {
		return b.storeReplicated(ctx, stream, c, m)
	}
	ack, err := b.js.PublishMsg(ctx, m, jetstream.WithRetryAttempts(0))
	if err != nil {
		return 0, b.publishError(err)
	}
	return ack.Sequence, nil
}

// Send publishes a fact that is not stored, such as a heartbeat or a head. Nil does not mean that it was received.
func (b *Bus) Send(f events.Fact) error {
	data, err := events.Marshal(f)
	if err != nil {
		return err
	}
	if err := b.nc.Publish(f.Subject(), data); err != nil {
		return fmt.Errorf("send %s: %w", f.Kind(), err)
	}
	return nil
}
