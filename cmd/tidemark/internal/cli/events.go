package cli

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/stream/bus"
	"tidemark/internal/transfer/journalio"
)

// streamLine is one message as `events` prints it.
type streamLine struct {
	Stream   string `json:"stream"`
	Sequence uint64 `json:"sequence"`
	Subject  string `json:"subject"`
	Kind     string `json:"kind"`
	Event    any    `json:"event"`
	Error    string `json:"error,omitempty"` // why Event is missing
	// Snapshot is set for a fact from a snapshot of the stream. Sequence is then zero if the fact was made for it.
	Snapshot bool `json:"snapshot,omitempty"`
}

func newEvents(c *cli) *cobra.Command {
	var stream, durable string
	var follow bool
	cmd := &cobra.Command{
		Use: "events", Short: "Print the messages of the site's streams as JSON lines", Args: takes(0, 0),
		RunE: c.withClient(func(ctx context.Context, s *admin.Client, _ []string) error {
			p := streamPrinter{cli: c, follow: follow}
			if durable != "" {
				return p.resume(ctx, s, stream, durable)
			}
			return p.print(ctx, s, stream)
		}),
	}
	cmd.Flags().StringVar(&stream, "stream", "", "one stream, a journal for example (default: all but journals)")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "after the stored messages, print new ones until interrupted")
	cmd.Flags().StringVar(&durable, "durable", "", "`name` under which NATS stores the read position, to resume there; needs --stream and --follow")
	return cmd
}

// streamPrinter prints streams, several at a time when it follows them.
type streamPrinter struct {
	cli    *cli
	follow bool
	mu     sync.Mutex // held while a line is printed
}

// print prints the named stream, or all of the site's streams: one after the other, or with --follow all at once.
func (p *streamPrinter) print(ctx context.Context, s *admin.Client, stream string) error {
	b, err := s.Connect()
	if err != nil {
		return err
	}
	streams, err := p.selectStreams(ctx, b, stream)
	if err != nil {
		return err
	}
	if !p.follow {
		for _, name := range streams {
			if err := p.printStream(ctx, b, name); err != nil {
				return err
			}
		}
		return nil
	}

	reading, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, len(streams))
	for _, name := range streams {
		go func() { failed <- p.printStream(reading, b, name) }()
	}
	first := <-failed // the first to return ends the others
	cancel()
	for range len(streams) - 1 {
		<-failed //nolint:errcheck // ended with the first
	}
	if ctx.Err() != nil {
		return nil // an interrupt is how following ends
	}
	return first
}

// selectStreams returns the streams to print: the named one, or all site streams.
func (p *streamPrinter) selectStreams(ctx context.Context, b *bus.Bus, stream string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cli.timeout)
	defer cancel()
	present, err := b.Streams(ctx)
	if err != nil {
		return nil, fault.New(fault.Timeout, "no JetStream answers: %w", err)
	}
	if stream != "" {
		if !slices.Contains(present, stream) {
			return nil, fault.New(fault.NotFound, "stream %q does not exist", stream)
		}
		return []string{stream}, nil
	}
	var names []string
	for _, s := range events.SiteStreams() {
		if slices.Contains(present, s.Name) {
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 {
		return nil, fault.New(fault.NotFound, "the server has none of a site's streams: has `tidemark serve` ever run on it?")
	}
	return names, nil
}

var errReadAll = errors.New("read all")

// printStream prints the messages of a stream as JSON lines. It starts at the stream's newest snapshot, which replaces
// all earlier messages, or at the first message if there is no snapshot. It stops at the stream's current end, or with
// --follow goes on until it is interrupted. If messages are deleted before they are read, as in a stream that retains
// only the newest messages, it skips them.
func (p *streamPrinter) printStream(parent context.Context, b *bus.Bus, stream string) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	state, err := b.State(ctx, stream)
	if err != nil {
		return err
	}
	empty := state.Last == 0 || state.Last < state.First
	if !p.follow && empty {
		return nil
	}
	// Without --follow, a timer ends the wait for the stream's last message, which never arrives if it is purged meanwhile.
	silence := time.AfterFunc(p.cli.timeout, cancel)
	defer silence.Stop()
	if p.follow {
		silence.Stop()
	}
	printNext := func(m bus.Message) error {
		if !p.follow {
			silence.Reset(p.cli.timeout)
			if m.Sequence > state.Last {
				return errReadAll
			}
		}
		if err := p.printMessage(stream, m); err != nil {
			return err
		}
		if !p.follow && m.Sequence == state.Last {
			return errReadAll
		}
		return nil
	}

	from := state.First
	for {
		if from, err = p.printSnapshot(ctx, b, stream, from); err != nil {
			return err
		}
		if !p.follow && from > state.Last {
			return nil
		}
		err := b.Follow(ctx, stream, from, printNext)
		var gap *bus.GapError
		switch {
		case errors.Is(err, errReadAll):
			return nil
		case errors.As(err, &gap) && gap.Got > from:
			from = gap.Got
		case parent.Err() == nil && ctx.Err() != nil: // the timer has fired
			return fault.New(fault.Timeout, "stream %s: timed out before its last message", stream)
		default:
			return err
		}
	}
}

// printSnapshot prints the newest snapshot of a stream, which holds the facts that replace the stream's earlier
// messages. It returns the sequence number at which printing continues. from is the first sequence number that has not
// been printed. If there is no usable snapshot, or the snapshot began before from, printSnapshot prints nothing and
// returns from.
func (p *streamPrinter) printSnapshot(ctx context.Context, b *bus.Bus, stream string, from uint64) (uint64, error) {
	s, err := b.NewestSnapshot(ctx, stream)
	if errors.Is(err, bus.ErrGap) { // the stream is damaged: print its remaining messages, which help to examine it
		return from, nil
	}
	if err != nil || s.End.Begun < from {
		return from, err
	}
	for _, k := range s.Kept {
		line := streamLine{Stream: stream, Sequence: k.Sequence, Snapshot: true}
		if fact, err := events.Unmarshal(k.Data); err == nil {
			line.Subject = fact.Subject()
		}
		if err := p.printLine(line, k.Data); err != nil {
			return 0, err
		}
	}
	for _, m := range s.Messages {
		if m.Subject == (&events.StreamSnapshotPart{Stream: stream}).Subject() {
			continue
		}
		if err := p.printMessage(stream, m); err != nil {
			return 0, err
		}
	}
	return s.Sequence + 1, nil
}

func (p *streamPrinter) printMessage(stream string, m bus.Message) error {
	return p.printLine(streamLine{Stream: stream, Sequence: m.Sequence, Subject: m.Subject}, m.Data)
}

func (p *streamPrinter) printLine(line streamLine, data []byte) error {
	if d, err := journalio.DecodeMessage(data); err != nil {
		line.Error = err.Error()
	} else {
		line.Kind = d.Kind
		line.Event = d.Event
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return fileio.WriteJSONLine(p.cli.Out, line)
}

func newDecode(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "decode",
		Short: "Convert a stream message on standard input to JSON",
		Long: `Reads one message of any stream, as raw bytes or hexadecimal digits, and prints it
as JSON. With the nats command: nats stream view POOLS --translate 'tidemark decode'

It also reads front logs, the files in which nodes and gateways record recent writes.
A node's front log, such as a file in DATA/nats/refused, gives one line for each
message, oldest first. A gateway's, DIR/lines/*/0 or 1, gives one line for each
request.`,
		Args: takes(0, 0),
		RunE: c.action(func(context.Context, []string) error { return journalio.Decode(c.In, c.Out) }),
	}
}

const (
	// durablePrefix separates this command's durable consumers from others.
	durablePrefix = "events_"
	// durableAckTimeout is how long a message delivered to a command that died is withheld from the next command.
	durableAckTimeout  = 10 * time.Second
	durableIdleTimeout = 30 * 24 * time.Hour
)

// resume prints the messages of a stream until it is interrupted, for `events --durable`. NATS stores the read position
// under name, so the command starts where the last command with that name stopped, or else at the stream's beginning.
// If a command died, the last message that it printed may be printed again.
func (p *streamPrinter) resume(ctx context.Context, s *admin.Client, stream, name string) error {
	switch {
	case stream == "" || !p.follow:
		return fault.New(fault.Usage, "--durable keeps a place in one stream that is followed: give --stream and --follow too")
	case events.CheckName(name) != nil || events.Token(name) != name:
		return fault.New(fault.Usage, "durable %q: its name has letters, digits, - and _", name)
	}
	b, err := s.Connect()
	if err != nil {
		return err
	}
	if _, err := p.selectStreams(ctx, b, stream); err != nil {
		return err
	}
	consumer, err := b.OpenDurable(ctx, stream, bus.DurableConfig{
		Name: durablePrefix + name, Wait: durableAckTimeout, Idle: durableIdleTimeout, FromStart: true,
	})
	if err != nil {
		return err
	}
	for {
		m, err := consumer.Next(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return nil //nolint:nilerr // an interrupt is how following ends
			}
			return err
		}
		if err := p.printMessage(stream, m.Message); err != nil {
			return err
		}
		if err := m.Done(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
}
