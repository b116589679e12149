package natsd

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	streamsAtOnce = 8
	readBytes     = 4 * maxPayload   // requested at once
	readTimeout   = 10 * time.Second // for one message
	// readPollInterval splits that wait. An iterator skips a request while it is busy with the last one, and makes up for
	// it only when it is called again.
	readPollInterval = 250 * time.Millisecond
	// readerName is the consumer by which a stream is read. One that a crash has left is replaced.
	readerName = "growth"
)

// adoptedStream is a stream of the single server: its configuration and its expected contents.
type adoptedStream struct {
	Config    jetstream.StreamConfig `json:"config"`
	Content   content                `json:"content"`
	Consumers []keptConsumer         `json:"consumers,omitempty"`
}

// keptConsumer is a durable consumer, with its position as the number of pending messages.
type keptConsumer struct {
	Config  jetstream.ConsumerConfig `json:"config"`
	Pending uint64                   `json:"behind"`
}

func pendingMessages(c *jetstream.ConsumerInfo) uint64 {
	return c.NumPending + uint64(max(c.NumAckPending, 0))
}

// extent is the range and number of a stream's messages.
type extent struct {
	First    uint64 `json:"first"` // zero without messages, because servers then report different values
	Last     uint64 `json:"last"`
	Messages uint64 `json:"messages"`
}

func extentOf(first, last, messages uint64) extent {
	if messages == 0 {
		first = 0
	}
	return extent{first, last, messages}
}

// content is a fingerprint of all messages of a stream.
type content struct {
	Extent extent `json:"extent"`
	Digest string `json:"digest"` // of each message's sequence, time, subject, headers and data
	// End is where a journal's chain ends; Breaks counts its messages that do not continue the one before.
	End    events.Mark `json:"end"`
	Breaks int         `json:"breaks,omitempty"`
}

// extendChain adds the next message of a journal to the stream's fingerprint. It moves c.End to the message's end, and
// counts a break if the message is undecodable or does not continue the chain.
func (c *content) extendChain(data []byte) {
	m, err := events.DecodeJournal(data)
	if err != nil {
		c.Breaks++
		return
	}
	isFirst := c.End == (events.Mark{})
	if !isFirst && !m.Follows(c.End) {
		c.Breaks++
	}
	c.End = m.Ends()
}

// localClient is a connection to the process's own server, and ends when that stops.
type localClient struct {
	server *Server
	nc     *nats.Conn
	js     jetstream.JetStream
}

// connectLocal connects to the server in this process. The connection does not reconnect, unless the options in more
// say so.
func connectLocal(s *Server, more ...nats.Option) (*localClient, error) {
	// Ignore asynchronous errors: they occur only when the server stops, and any other error makes a request fail.
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	options := []nats.Option{s.InProcess(), nats.NoReconnect(), nats.Name("tidemark growth"), nats.Timeout(tlsTimeout), quiet}
	nc, err := nats.Connect("", append(options, more...)...)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	js, err := jetstream.New(nc)
	return &localClient{s, nc, js}, err
}

// eachStream calls do for every stream that is being brought into the cluster, several at a time. It retries each call
// until it succeeds or fails permanently. The parameter what is the text to log during the retries (see [retryLogged]).
func (g *grower) eachStream(ctx context.Context, what string, do func(context.Context, adoptedStream) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(streamsAtOnce)
	for _, a := range g.Streams {
		group.Go(func() error {
			return retryLogged(ctx, g.cfg, what, func() error {
				if err := do(ctx, a); err != nil {
					return fmt.Errorf("stream %s: %w", a.Config.Name, err)
				}
				return nil
			})
		})
	}
	return group.Wait()
}

// inventory returns the configuration and a fingerprint of every stream in a single server's folder, before the streams
// move into a cluster. It fails if the server could not open one of them. Such a stream would not be moved, and would
// be lost when the single server's store is deleted.
func (l *localClient) inventory(ctx context.Context) ([]adoptedStream, error) {
	dir := l.server.cfg.Dir
	names, err := jsfile.StoredStreams(dir)
	if err != nil {
		return nil, err
	}
	all := make([]adoptedStream, len(names))
	for i, name := range names {
		if all[i], err = l.describe(ctx, name); err != nil {
			return nil, fmt.Errorf("read stream %s (repair it, or move it out of %s): %w", name, jsfile.StreamsFolder(dir), err)
		}
		if breaks := all[i].Content.Breaks; breaks > 0 {
			l.server.cfg.Log.Warn("a journal's chain is broken; it is adopted as it is", "stream", name, "breaks", breaks)
		}
	}
	return all, nil
}

// describe reads a stream's configuration, its durable consumers and the fingerprint of its messages.
func (l *localClient) describe(ctx context.Context, name string) (adoptedStream, error) {
	s, err := l.js.Stream(ctx, name)
	if err != nil {
		return adoptedStream{}, err
	}
	a := adoptedStream{Config: s.CachedInfo().Config}
	list := s.ListConsumers(ctx)
	for c := range list.Info() {
		if c.Config.Durable != "" {
			a.Consumers = append(a.Consumers, keptConsumer{c.Config, pendingMessages(c)})
		}
	}
	if err := list.Err(); err != nil {
		return a, err
	}
	a.Content, err = readContent(ctx, s)
	return a, err
}

// readContent reads a whole stream and returns its fingerprint: the range of its messages, a digest of them, and for a
// journal the end of its chain. The stream must have no writer.
func readContent(ctx context.Context, s jetstream.Stream) (content, error) {
	info := s.CachedInfo()
	c := content{Extent: extentOf(info.State.FirstSeq, info.State.LastSeq, info.State.Msgs)}
	if c.Extent.Messages == 0 {
		return c, nil
	}

	// A crash may have left the consumer of an earlier read, so delete that first.
	if info.State.Consumers > 0 {
		if err := s.DeleteConsumer(ctx, readerName); err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return c, err
		}
	}
	reader, err := s.CreateConsumer(ctx, jetstream.ConsumerConfig{
		Name: readerName, AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: time.Minute,
	})
	if err != nil {
		return c, err
	}
	messages, err := reader.Messages(jetstream.PullMaxBytes(readBytes))
	if err != nil {
		return c, err
	}
	defer messages.Stop()

	digest := sha256.New()
	for n := range c.Extent.Messages {
		msg, at, err := nextMessage(ctx, messages, n+1)
		if err != nil {
			return c, err
		}
		// Writing to a hash cannot fail.
		_, _ = fmt.Fprintln(digest, at.Sequence.Stream, at.Timestamp.UnixNano(), msg.Subject(), msg.Headers(), len(msg.Data()))
		digest.Write(msg.Data())
		if events.IsJournal(info.Config.Name) {
			c.extendChain(msg.Data())
		}
	}
	c.Digest = hex.EncodeToString(digest.Sum(nil))
	return c, s.DeleteConsumer(ctx, readerName)
}

// nextMessage waits up to readTimeout for a consumer's next message. n is the number that this delivery should have,
// counted from 1. Another number means that a delivery was lost, which is an error.
func nextMessage(ctx context.Context, messages jetstream.MessagesContext, n uint64) (jetstream.Msg, *jetstream.MsgMetadata, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	for ctx.Err() == nil {
		msg, err := messages.Next(jetstream.NextMaxWait(readPollInterval))
		if errors.Is(err, nats.ErrTimeout) {
			continue
		} else if err != nil {
			return nil, nil, err
		}
		at, err := msg.Metadata()
		if err == nil && at.Sequence.Consumer != n {
			err = fmt.Errorf("delivery %d was lost on its way", n)
		}
		return msg, at, err
	}
	return nil, nil, ctx.Err()
}

// onlyHere returns a stream's configuration with one replica, at this server.
func (l *localClient) onlyHere(cfg jetstream.StreamConfig) jetstream.StreamConfig {
	cfg.Replicas = 1
	cfg.Placement = &jetstream.Placement{Tags: []string{nodeTag(l.server.cfg.Name)}}
	return cfg
}

// place creates a stream of the former single server, empty and with its durable consumers, with one replica on this
// server. A stream of that name with another configuration is deleted first. That is safe because the cluster is
// reserved for this conversion, so the stream can only be left from an earlier attempt.
func (l *localClient) place(ctx context.Context, a adoptedStream) error {
	s, err := l.js.CreateStream(ctx, l.onlyHere(a.Config))
	if errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		if err = l.js.DeleteStream(ctx, a.Config.Name); err == nil {
			s, err = l.js.CreateStream(ctx, l.onlyHere(a.Config))
		}
	}
	if err != nil {
		return err
	}
	for _, c := range a.Consumers {
		if _, err := s.CreateOrUpdateConsumer(ctx, c.Config); err != nil {
			return err
		}
	}
	return nil
}

// fromLeader returns a stream as its leader reports it. It returns errDiffers if the stream is gone, or if its range or
// number of messages differs from what the single server had.
func (l *localClient) fromLeader(ctx context.Context, a adoptedStream) (jetstream.Stream, error) {
	s, err := l.js.Stream(ctx, a.Config.Name)
	if err != nil {
		return nil, differsIfGone(err)
	}
	info := s.CachedInfo()
	if info.Cluster == nil || info.Cluster.Leader == "" {
		return nil, errors.New("it has no leader")
	}
	if has := extentOf(info.State.FirstSeq, info.State.LastSeq, info.State.Msgs); has != a.Content.Extent {
		return nil, fmt.Errorf("%w: it has %+v, not %+v", errDiffers, has, a.Content.Extent)
	}
	return s, nil
}

func differsIfGone(err error) error {
	if errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, jetstream.ErrConsumerNotFound) {
		return fmt.Errorf("%w: %w", errDiffers, err)
	}
	return err
}

// check compares a stream in the cluster, and the positions of its durable consumers, with what was recorded from the
// single server. It returns errDiffers if they do not match.
func (l *localClient) check(ctx context.Context, a adoptedStream) error {
	s, err := l.fromLeader(ctx, a)
	if err != nil {
		return err
	}
	has, err := readContent(ctx, s)
	if err != nil {
		return err
	}
	if has != a.Content {
		return fmt.Errorf("%w: it holds %+v, not %+v", errDiffers, has, a.Content)
	}
	for _, kept := range a.Consumers {
		c, err := s.Consumer(ctx, kept.Config.Durable)
		if err != nil {
			return differsIfGone(err)
		}
		if pending := pendingMessages(c.CachedInfo()); pending != kept.Pending {
			return fmt.Errorf("%w: its consumer %s has %d pending messages, not %d", errDiffers, kept.Config.Durable, pending, kept.Pending)
		}
	}
	return nil
}

// caughtUp returns nil if a stream and its durable consumers have all their replicas, and each replica has caught up
// with its Raft leader.
func (l *localClient) caughtUp(ctx context.Context, a adoptedStream) error {
	s, err := l.fromLeader(ctx, a)
	if err != nil {
		return err
	}
	groups := []*jetstream.ClusterInfo{s.CachedInfo().Cluster}
	for _, kept := range a.Consumers {
		c, err := s.Consumer(ctx, kept.Config.Durable)
		if err != nil {
			return differsIfGone(err)
		}
		if kept.Config.Replicas == 0 { // as many as the stream has
			groups = append(groups, c.CachedInfo().Cluster)
		}
	}
	late := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Offline || p.Lag > 0 }
	for _, group := range groups {
		if group == nil || len(group.Replicas) < Replicas-1 || slices.ContainsFunc(group.Replicas, late) {
			return errors.New("not all of its replicas are current")
		}
	}
	return nil
}

// reserveCluster reserves an empty cluster for one growth, in which a single server brings its streams into the
// cluster. The reservation is a marker stream, growthStream, whose description is the growth's id. A repeated call with
// the same id succeeds. reserveCluster fails if the cluster has other streams, or is reserved for another growth.
func (l *localClient) reserveCluster(ctx context.Context, id string) error {
	growing, err := l.hasStreamFor(ctx, growthSubject)
	if err != nil {
		return err
	}
	taken := fault.New(fault.Exists,
		"the cluster has streams already, of another site or of a growth that was given up: %s", onlyEmptyNodes)
	if !growing {
		account, err := l.js.AccountInfo(ctx)
		if err != nil {
			return err
		}
		if account.Streams > 0 {
			return taken
		}
	}
	// Creating a stream again with the same configuration succeeds; with another it fails.
	reservation := jetstream.StreamConfig{Name: growthStream, Subjects: []string{growthSubject}, Description: id}
	_, err = l.js.CreateStream(ctx, l.onlyHere(reservation))
	if errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		return taken
	}
	return err
}
