package feed

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// source is a site with journals that are fed.
type source struct {
	t      *testing.T
	site   *sitetest.Site
	server *Server
}

func newSource(t *testing.T) *source {
	t.Helper()
	at := sitetest.Start(t, "east")
	s := &source{t, at, NewServer(at.Bus.Conn(), at.Log)}
	t.Cleanup(s.server.Close)
	return s
}

// journal is one of them, with what was written to it.
type journal struct {
	*Journal
	source  *source
	log     *bus.Log
	mark    events.Mark
	last    uint64
	written [][]byte
}

func (s *source) journal(name string) *journal {
	s.t.Helper()
	stream := events.Stream{Name: "JOURNAL_" + name, Subjects: []string{"tidemark.test." + name}, MaxBytes: 1 << 30}
	log, err := s.site.Bus.OpenLog(s.t.Context(), stream)
	if err != nil {
		s.t.Fatal(err)
	}
	j := &journal{Journal: s.server.Open(log, nil, func(string) error { return nil }), source: s, log: log}
	s.t.Cleanup(j.Close)
	msg, mark := events.TagClaimed{Tag: 1 << 8, Reason: events.TagOpened, Site: "east"}.Encode(events.InstantOf(time.Now()))
	j.put(msg, mark)
	return j
}

func (j *journal) put(msg []byte, mark events.Mark) {
	j.source.t.Helper()
	last, err := j.log.Append(j.source.t.Context(), "tidemark.test."+strings.TrimPrefix(j.log.Name(), "JOURNAL_"), msg, j.last)
	if err != nil {
		j.source.t.Fatal(err)
	}
	j.mark, j.last, j.written = mark, last, append(j.written, msg)
	j.Head(&events.HeadAdvanced{Logged: mark, Safe: mark}, last)
}

// write appends a message that carries data.
func (j *journal) write(data []byte) {
	j.source.t.Helper()
	b := events.NewBatchBuilder(nil)
	b.Append(events.Entry{Before: []events.Position{0}, Event: events.Written{Image: 1, Data: data}})
	j.put(b.Seal(j.mark.Position.Tag(), j.mark, 0, events.InstantOf(time.Now())))
}

// client connects to a source, at a URL.
func client(t *testing.T, url string, window *Window) *Client {
	t.Helper()
	nc, err := nats.Connect(url, nats.NoReconnect(), nats.PingInterval(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	c, err := NewClient(nc, window, nil, sitetest.Start(t, "west").Log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(); nc.Close() })
	return c
}

// start answers a follower, for a replica that has applied nothing.
func (j *journal) start(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
	return j.Start(ctx, r, events.Mark{})
}

// follow asks for a journal's messages from a mark on.
func (j *journal) follow(c *Client, mark events.Mark, begun Part) (*Feed, api.FeedReply, error) {
	return c.Open(j.source.t.Context(), api.FeedRequest{Follower: "west.node", Site: "w", Journal: true, Mark: mark}, begun, j.start)
}

func (j *journal) mustFollow(c *Client, mark events.Mark, begun Part) *Feed {
	j.source.t.Helper()
	f, reply, err := j.follow(c, mark, begun)
	if err != nil || f == nil {
		j.source.t.Fatalf("it is not fed: %+v, %v", reply, err)
	}
	return f
}

func within(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	t.Cleanup(cancel)
	return ctx
}

// demand takes the messages that were written from the one with an index on.
func (j *journal) demand(f *Feed, from int) {
	j.source.t.Helper()
	ctx := within(j.source.t)
	for i, want := range j.written[from:] {
		m, err := f.Next(ctx)
		if err != nil {
			j.source.t.Fatalf("message %d: %v", from+i+1, err)
		}
		if m.Sequence != uint64(from+i+1) || !bytes.Equal(m.Data, want) {
			j.source.t.Fatalf("message %d of %d bytes came as %d of %d", from+i+1, len(want), m.Sequence, len(m.Data))
		}
	}
}

// noise cannot be compressed, text can.
func noise(n int) []byte {
	b := make([]byte, n)
	rng := rand.New(rand.NewPCG(uint64(n), 1))
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

func text(n int) []byte { return bytes.Repeat([]byte("the same again. "), n/16) }

// TestFeedCarriesEveryByte: what is stored at a follower is what its source holds, whether it was
// compressed on the way or not, and the line carries less where it was.
func TestFeedCarriesEveryByte(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	for name, content := range map[string]func(int) []byte{"noise": noise, "text": text} {
		line, err := faultlink.Listen(strings.TrimPrefix(s.site.Server.URL(), "nats://"), faultlink.Speed{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(line.Close)
		j := s.journal(name)
		sum := 0
		for _, n := range []int{1, 100, 4 << 10, 200 << 10, 16, 256 << 10, 64 << 10} {
			j.write(content(n))
			sum += n
		}
		f := j.mustFollow(client(t, line.URL(), NewWindow()), events.Mark{}, Part{})
		j.demand(f, 0)
		j.write(content(300)) // and what comes later
		j.demand(f, len(j.written)-1)
		_, back := line.Carried()
		if compressed := back < int64(sum)/4; compressed != (name == "text") {
			t.Errorf("%s: %d bytes took %d of the line", name, sum, back)
		}
	}
}

// TestFeedGoesOnInsideAMessage: a follower that has lost its link asks only for what did not come.
func TestFeedGoesOnInsideAMessage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSource(t)
	j := s.journal("cut")
	j.write(noise(256 << 10))
	line, err := faultlink.Listen(strings.TrimPrefix(s.site.Server.URL(), "nats://"), faultlink.Speed{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	first := client(t, line.URL(), NewWindow())
	line.SetSpeed(faultlink.Speed{Rate: 64 << 10})
	f := j.mustFollow(first, events.Mark{}, Part{})
	j.demandOne(f, 0)
	begun := func() Part {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.part
	}
	sitetest.Eventually(t, "a part of the second message is there", func() bool { return len(begun().Data) > 64<<10 })
	first.Close()
	part := f.Close()
	if part.Sequence != 2 || !bytes.Equal(part.Data, j.written[1][:len(part.Data)]) {
		t.Fatalf("%d bytes of message %d are kept, which are others", len(part.Data), part.Sequence)
	}
	line.SetSpeed(faultlink.Speed{})
	message, err := events.DecodeJournal(j.written[0])
	if err != nil {
		t.Fatal(err)
	}
	second := client(t, line.URL(), NewWindow())
	j.demand(j.mustFollow(second, message.Ends(), part), 1)
	if came := second.nc.Stats().InBytes; came > uint64(len(j.written[1])-len(part.Data))+16<<10 {
		t.Errorf("%d of %d bytes were there, and %d came", len(part.Data), len(j.written[1]), came)
	}
}

// TestFeedOfAShorterMessage: the follower has more of a message than the source, whose journal has lost
// that one and gone on otherwise. It gets the one that is there, and no later one instead.
func TestFeedOfAShorterMessage(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	j := s.journal("anew")
	begins := j.mark
	j.write([]byte("short"))
	j.write([]byte("next"))
	begun := Part{Sequence: 2, Data: noise(5000)}
	j.demand(j.mustFollow(client(t, s.site.Server.URL(), NewWindow()), begins, begun), 1)
}

func (j *journal) demandOne(f *Feed, i int) {
	j.source.t.Helper()
	m, err := f.Next(within(j.source.t))
	if err != nil || !bytes.Equal(m.Data, j.written[i]) {
		j.source.t.Fatalf("message %d: %d bytes, %v", i+1, len(m.Data), err)
	}
}

// TestSlowDirectoryHoldsNoOther: one feed is not read, and many others continue over the same connection. Then it is
// read, and is complete.
func TestSlowDirectoryHoldsNoOther(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	slow := s.journal("slow")
	still := slow.mustFollow(c, events.Mark{}, Part{})
	still.SetBufferLimit(1 << 20)
	for range 16 {
		slow.write(noise(256 << 10))
	}
	for i := range 20 {
		j := s.journal(fmt.Sprintf("quick%d", i))
		f := j.mustFollow(c, events.Mark{}, Part{})
		for range 4 {
			j.write(noise(200 << 10))
		}
		j.demand(f, 0)
		f.Close()
	}
	still.mu.Lock()
	waiting := still.bytes
	still.mu.Unlock()
	if waiting > 4<<20 {
		t.Errorf("%d bytes wait for one who takes none", waiting)
	}
	slow.demand(still, 0)
}

// TestFeedFullBeforeItsAnswer: the buffer is full before the feed's source is known. The pause is sent then, and
// nothing more arrives until messages are consumed.
func TestFeedFullBeforeItsAnswer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	j := s.journal("early")
	for range 160 { // more than may wait and be under way
		j.write(noise(256 << 10))
	}
	waiting := func() (bytes int, held bool) {
		c.mu.Lock()
		f := c.feeds[1]
		c.mu.Unlock()
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.bytes, f.paused
	}
	f, _, err := c.Open(t.Context(), api.FeedRequest{Follower: "west.node", Site: "w", Journal: true}, Part{},
		func(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
			reply, err := j.start(ctx, r)
			sitetest.Eventually(t, "too much waits", func() bool { _, held := waiting(); return held })
			return reply, err
		})
	if err != nil {
		t.Fatal(err)
	}
	<-time.After(time.Second)
	if bytes, _ := waiting(); bytes > bufferMax+windowMax {
		t.Errorf("%d bytes wait for one who takes none", bytes)
	}
	j.demand(f, 0)
}

// TestHeadThatIsToldLate: a head is as old as the moment when it is told, not as the last change.
func TestHeadThatIsToldLate(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSource(t)
	j := s.journal("idle")
	at := events.InstantOf(time.Now())
	j.Head(&events.HeadAdvanced{Logged: j.mark, Safe: j.mark, At: at, Origin: &events.Origin{Logged: j.mark, At: at}}, j.last)
	const idle = 2 * time.Second
	<-time.After(idle)
	f, _, err := client(t, s.site.Server.URL(), NewWindow()).Open(t.Context(), api.FeedRequest{Follower: "west.node", Site: "w"}, Part{}, j.start)
	if err != nil {
		t.Fatal(err)
	}
	head, err := f.NextHead(within(t))
	if err != nil || head.HeadAdvanced.At.Sub(at) < idle || head.Origin.At.Sub(at) < idle {
		t.Errorf("%+v, %v: it was so %s before", head.HeadAdvanced, err, idle)
	}
}

// TestFeedRelations: a journal is fed only to a follower that has a prefix of it. Any other gets its relation to the
// journal.
func TestFeedRelations(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	j, other := s.journal("own"), s.journal("other")
	j.write([]byte("here"))
	before := j.mark
	other.write([]byte("there"))
	for _, test := range []struct {
		mark events.Mark
		want api.FeedRelation
	}{
		{j.mark, api.FeedContinues},
		{other.mark, api.FeedDiverged},
		{events.Mark{Position: j.mark.Position + 5, Chain: 7}, api.FeedShorter},
	} {
		f, reply, err := j.follow(c, test.mark, Part{})
		if err != nil || reply.Relation != test.want || (f != nil) != (test.want == api.FeedContinues) {
			t.Errorf("from %v: %+v, %v; want %s", test.mark, reply, err, test.want)
		}
		if test.want == api.FeedShorter && reply.End != before {
			t.Errorf("it ends at %v, and says %v", before, reply.End)
		}
	}
	if err := j.log.Trim(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if _, reply, err := j.follow(c, events.Mark{}, Part{}); err != nil || reply.Relation != api.FeedTrimmed {
		t.Errorf("from the beginning, which was cut: %+v, %v", reply, err)
	}
}

// TestLinkBecomesSlow: over a link that was fast, one frame can take long.
func TestLinkBecomesSlow(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := newSource(t)
	line, err := faultlink.Listen(strings.TrimPrefix(s.site.Server.URL(), "nats://"), faultlink.Speed{Rate: 50 * faultlink.Mbit})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	window := NewWindow()
	for window.Limit() < 4<<20 {
		window.recordFrame(0, true, true)
		window.Fit(Sample{})
	}
	j := s.journal("slower")
	f := j.mustFollow(client(t, line.URL(), window), events.Mark{}, Part{})
	j.demand(f, 0)
	line.SetSpeed(faultlink.Speed{Rate: 500 * faultlink.Kbit})
	for range 2 {
		j.write(noise(250 << 10))
	}
	j.demand(f, 1)
}

// TestHostileFrames: whatever a peer sends, the feeds of others go on.
func TestHostileFrames(t *testing.T) {
	t.Parallel()
	s := newSource(t)
	c := client(t, s.site.Server.URL(), NewWindow())
	j := s.journal("sound")
	f := j.mustFollow(c, events.Mark{}, Part{})
	piece := events.FeedItem{Feed: f.id, Kind: events.FeedPiece, Sequence: 9, Size: 10, Offset: 5, Data: []byte("12345")}
	for _, data := range [][]byte{
		nil, []byte("x"), events.FeedFrame{Items: []byte("no items")}.Encode(),
		events.FeedFrame{Size: 400 << 10, Items: []byte("not compressed")}.Encode(),
		events.FeedFrame{Items: piece.Append(nil)}.Encode(),
		events.FeedFrame{Items: events.FeedItem{Feed: 77, Kind: events.FeedEnd, Data: []byte("{")}.Append(nil)}.Encode(),
	} {
		if err := s.site.Bus.Conn().PublishMsg(&nats.Msg{Subject: c.sub.Subject, Reply: "tidemark.pace.stranger", Data: data}); err != nil {
			t.Fatal(err)
		}
	}
	j.write(noise(1000))
	j.demandOne(f, 0)
}
