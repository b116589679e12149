// Package bus is the only way to JetStream: facts are published durably, streams are
// followed without gaps, and a journal is appended to with a fence.
//
// Three promises are kept here, so that services need not think of them:
//
//   - A publish that returned is as durable as the site promises: logged, and synced
//     through the [Syncer].
//   - A reader is given every message of a stream exactly once and in order, or an error:
//     the sequence is checked, because JetStream skips what it cannot read.
//   - An append names the sequence that it expects to follow. The log itself refuses a
//     writer that was overtaken ([ErrOvertaken]); an append whose answer was lost is
//     looked up, never repeated blindly.
//
// A log at a server in this process that is appended to often gets a connection of its own,
// which the appending goroutine reads and writes by itself, see direct.go. It changes what
// an append costs and nothing of the above: whatever goes wrong there is looked up and tried
// again over the client library's connection.
//
// # In a cluster
//
// The promises are the same, and callers see nothing of elections but the time that they take. A bus finds
// out by itself whether streams are replicated.
//
//   - What gets no answer is sent again, at once when its stream has a new leader (patient.go, elections.go). When the
//     time is up the error is [ErrNoQuorum]. Readers wait for as long as it takes.
//   - Whatever is written is stored once, however often it is sent, and a refusal counts only when the stream holds
//     the reason for it (agreed.go).
//   - The end of a stream, the last message of a subject, and that a message is missing are taken only from a leader
//     that has just heard of a majority. That rests on time, so it is no proof: only an accepted write is.
//   - Readers are served by the leader, and move with it (roaming.go).
package bus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/redact"
)

// Relaxed is the durability, of those that the interface names, under which power loss may
// take what is called safe.
const Relaxed = "relaxed"

// Syncer makes what a stream has acknowledged survive power loss.
type Syncer interface {
	// Sync returns when every message acknowledged before the call is safe.
	Sync(ctx context.Context, stream string) error
	// Trimmed must follow each purge of a stream's head.
	Trimmed(ctx context.Context, stream string) error
}

// Unsynced is the Syncer of a log that is synced by itself (sync_always, a quorum), or
// that the operator wants unsynced.
type Unsynced struct{}

// Sync implements [Syncer].
func (Unsynced) Sync(ctx context.Context, _ string) error { return ctx.Err() }

// Trimmed implements [Syncer].
func (Unsynced) Trimmed(ctx context.Context, _ string) error { return ctx.Err() }

// Space is the disks that journals and images are written to: a [*diskspace.Disks].
type Space interface {
	// Check returns an error while nothing more is to be written for a use.
	Check(u diskspace.Use) error
	// CheckLog is Check for what is written to a log only.
	CheckLog(u diskspace.Use) error
	// Fits returns an error if logs cannot take so many bytes more and leave room for data.
	Fits(bytes uint64) error
	// Account returns where one directory says what it has under way; it may be nil.
	Account() *diskspace.Account
	// Wrote counts bytes that were written without being in an account.
	Wrote(bytes int)
	Sparing
}

// Sparing is what the history of a journal, and background work, ask of the disks.
type Sparing interface {
	// Spare returns how many bytes history could still take.
	Spare() uint64
	// SpareBackground returns how many bytes background work could still add to images.
	SpareBackground() uint64
	// FitsBackground returns an error unless it may add so many.
	FitsBackground(bytes uint64) error
	// Freed says that room was made.
	Freed()
}

const (
	reconnectWait = 250 * time.Millisecond
	pingInterval  = 2 * time.Second // twice: a black hole is noticed within 6 s
	pingsLost     = 2
	requestTime   = 5 * time.Second
)

// Config says how to reach a site's NATS.
type Config struct {
	Name  string // of the connection, for people who look at the server
	URL   string // empty for an in-process server, which Options then names
	Creds string // path of a credentials file, or empty; see [keys.Credentials]
	CA    string // path of the authorities that a server's certificate is checked with; empty: the system's
	// Key is what to come in with at an in-process server; nil where that lets everybody in.
	Key    *keys.Key
	Syncer Syncer // nil is Unsynced
	// Space says whether there is room for what is appended. Nil lets everything pass.
	Space Space
	Log   *slog.Logger
	// PullBytes is how much a reader of a stream asks for at a time; zero is 16 MiB.
	PullBytes int
	// Guest says that the server is another site's, which lets its guests pull nothing.
	Guest bool
	// Dial makes one more connection to an in-process server: a log that is appended to
	// often gets one of its own. Nil where there is no such server.
	Dial func() (net.Conn, error)
	// Replicas is how many servers keep each stream that is made; zero is one.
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
	// pullBytes is how much a reader asks for at a time: the server cuts a connection
	// that has more than 64 MiB outstanding.
	pullBytes int
	guest     bool
	cfg       Config // see Entrance
	cluster   cluster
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

// Connect reaches the server; it returns an error if that fails at the first try, and
// reconnects by itself for ever afterwards.
func Connect(cfg Config) (*Bus, error) {
	opts, err := options(cfg)
	if err != nil {
		return nil, err
	}
	nc, err := Reach(cfg.URL, opts...)
	if err != nil {
		return nil, &ConnectError{redact.URL(cfg.URL), redact.Error(err)}
	}
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(requestTime), jetstream.WithPublishAsyncTimeout(requestTime))
	if err != nil {
		nc.Close()
		return nil, fmt.Errorf("set up JetStream: %w", err)
	}
	b := &Bus{nc: nc, syncer: cfg.Syncer, space: cfg.Space, dial: cfg.Dial, key: cfg.Key, log: cfg.Log, pullBytes: pullBytes, guest: cfg.Guest, cfg: cfg}
	b.js, b.cluster.bus = takenBy{js, b}, b
	b.cluster.known() // while the connection is there to ask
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
	entrance, err := entrance(cfg)
	ping := pingInterval
	if cfg.Dial != nil {
		ping = nats.DefaultPingInterval // there is no black hole inside a process
	}
	return append([]nats.Option{
		nats.Name(cfg.Name),
		nats.MaxReconnects(-1),
		nats.ReconnectWait(reconnectWait),
		nats.ReconnectBufSize(-1), // nothing is sent again blindly
		nats.PingInterval(ping),
		nats.MaxPingsOutstanding(pingsLost),
		Reporting(cfg.Log),
	}, entrance...), err
}

// Entrance returns what a further connection needs to reach the same server as the same user.
func (b *Bus) Entrance() (url string, options []nats.Option, err error) {
	options, err = entrance(b.cfg)
	return b.cfg.URL, options, err
}

func entrance(cfg Config) ([]nats.Option, error) {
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

// Reporting has a connection log what it is told besides answers.
func Reporting(log *slog.Logger) nats.Option {
	return nats.ErrorHandler(func(_ *nats.Conn, sub *nats.Subscription, err error) { Report(log, sub, err) })
}

// Report logs what a connection says besides answers. A publish that is not permitted is
// answered in no other way: who waits for it runs out of time.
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

// Conn returns the connection, for requests and for what is not stored.
func (b *Bus) Conn() *nats.Conn { return b.nc }

// Replicas returns how many servers keep each stream that is made.
func (b *Bus) Replicas() int { return max(b.cfg.Replicas, 1) }

// Room returns [ErrFull] while no disk that this process knows has room for a use.
func (b *Bus) Room(u diskspace.Use) error { return full(b.space.Check(u)) }

// Spare returns how many bytes history could still take on the disk that has least for it;
// [math.MaxUint64] if that is not known.
func (b *Bus) Spare() uint64 { return b.space.Spare() }

// SpareBackground returns how many bytes background work could still add to images; [math.MaxUint64] if that is
// not known.
func (b *Bus) SpareBackground() uint64 { return b.space.SpareBackground() }

// FitsBackground returns [ErrFull] unless background work may add so many bytes to images.
func (b *Bus) FitsBackground(bytes uint64) error { return full(b.space.FitsBackground(bytes)) }

// Account returns where one directory says what it has under way to the disks of this process.
func (b *Bus) Account() *diskspace.Account { return b.space.Account() }

// logRoom is Room for what is only written to a log, and is to keep streams from being frozen by
// a full disk.
func (b *Bus) logRoom() error { return full(b.space.CheckLog(diskspace.Recovery)) }

// Fits returns [ErrFull] if so many bytes more in a log would leave too little room for data.
func (b *Bus) Fits(bytes uint64) error { return full(b.space.Fits(bytes)) }

func full(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}
	return nil
}

// Wrote says that bytes were written that are in no log's [Log.Account].
func (b *Bus) Wrote(bytes int) { b.space.Wrote(bytes) }

// Close ends the connection. What was published without an answer is undecided.
func (b *Bus) Close() { b.nc.Close() }

// EnsureStreams creates the streams that are missing.
func (b *Bus) EnsureStreams(ctx context.Context, streams []events.Stream) error {
	for _, s := range streams {
		if _, err := b.js.Stream(ctx, s.Name); err == nil {
			continue
		} else if !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("look for stream %s: %w", s.Name, err)
		}
		// One that another process has just made is left as that made it.
		cfg := replicated(streamConfig(s), b.Replicas())
		if _, err := b.js.CreateStream(ctx, cfg); err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
			return b.boundError("create", s, err)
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

// Publish stores a fact and returns its sequence once it is durable. It waits at most
// [requestTime] for the answer of the stream, in a cluster [patience]. [ErrFull]: nothing was stored. After any other
// error, that of ctx too, the fact may be stored or not.
func (b *Bus) Publish(ctx context.Context, stream string, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, nil)
}

// PublishAfter is Publish on the condition that the stream's last sequence is last, 0 for an
// empty one; [ErrOvertaken] says that it is not: someone else published meanwhile, and nothing
// was stored.
func (b *Bus) PublishAfter(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{last: last})
}

// PublishOver is Publish on the condition that the last message of the fact's subject has
// the sequence last, 0 for none; [ErrOvertaken] says that it has another.
func (b *Bus) PublishOver(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{f.Subject(), last})
}

// PublishWhile is Publish on the condition that the last message of a subject of the
// stream has the sequence last, 0 for none; [ErrOvertaken] says that it has another.
func (b *Bus) PublishWhile(ctx context.Context, stream, subject string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{subject, last})
}

func (b *Bus) publish(ctx context.Context, stream string, f events.Fact, c *condition) (uint64, error) {
	data, err := events.Marshal(f)
	if err != nil {
		return 0, err
	}
	// Where other servers store it too, a node whose disk is full must be able to say so.
	if err := b.logRoom(); err != nil && b.Replicas() == 1 {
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
	if b.cluster.known() {
		return b.cluster.store(ctx, stream, c, m)
	}
	ack, err := b.js.PublishMsg(ctx, m, jetstream.WithRetryAttempts(0))
	if err != nil {
		return 0, b.publishError(err)
	}
	return ack.Sequence, nil
}

// Send publishes a fact that is not stored: a heartbeat, a head. Nil does not mean that
// anybody heard it.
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
