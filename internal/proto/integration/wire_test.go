package integration_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// These tests play one end of a request by hand, byte for byte, against the package's other end.

func onWire(t *testing.T) (nc *nats.Conn, subject string) {
	t.Parallel()
	return conn(t), "test.wire"
}

// header returns the header of a request with options.
func header(options ...string) nats.Header {
	header := nats.Header{}
	for _, option := range options {
		header.Add("Tidemark-Exchange", option)
	}
	return header
}

// frame returns a message of a response.
func frame(kind, data string) *nats.Msg {
	return &nats.Msg{Header: nats.Header{"Tidemark-Frame": {kind}}, Data: []byte(data)}
}

// player is an end that is played by hand.
type player struct {
	t   *testing.T
	nc  *nats.Conn
	sub *nats.Subscription
}

func play(t *testing.T, nc *nats.Conn, subject string) player {
	sub, err := nc.SubscribeSync(subject)
	if err != nil {
		t.Fatal(err)
	}
	return player{t, nc, sub}
}

func playCaller(t *testing.T, nc *nats.Conn, subject string, header nats.Header) player {
	p := play(t, nc, nc.NewInbox())
	p.request(subject, &nats.Msg{Header: header, Data: []byte("{}")})
	return p
}

func word(text string) *nats.Msg { return &nats.Msg{Data: []byte(text)} }

func (p player) send(to string, msg *nats.Msg) {
	p.t.Helper()
	msg.Subject = to
	if err := p.nc.PublishMsg(msg); err != nil {
		p.t.Fatal(err)
	}
}

// request sends a message whose reply is to come to the player.
func (p player) request(to string, msg *nats.Msg) {
	p.t.Helper()
	msg.Reply = p.sub.Subject
	p.send(to, msg)
}

// expect returns the reply subject of the next message but those that a slow machine repeats.
func (p player) expect(want *nats.Msg, repeated ...*nats.Msg) string {
	p.t.Helper()
	for {
		got, err := p.sub.NextMsgWithContext(within(p.t))
		if err != nil {
			p.t.Fatal(err)
		}
		is := func(m *nats.Msg) bool {
			return string(got.Data) == string(m.Data) && maps.EqualFunc(got.Header, m.Header, slices.Equal)
		}
		if is(want) {
			return got.Reply
		}
		if !slices.ContainsFunc(repeated, is) {
			p.t.Fatalf("got %v %.80q, want %v %.80q", got.Header, got.Data, want.Header, want.Data)
		}
	}
}

func (p player) expectRequest(options ...string) (inbox string) {
	p.t.Helper()
	want := header(options...)
	want.Set("Tidemark-Level", fmt.Sprint(events.LevelNewest))
	return p.expect(&nats.Msg{Header: want, Data: []byte("{}")})
}

// expectNothing checks that nothing else was sent to the player over its connection.
func (p player) expectNothing() {
	p.t.Helper()
	p.send(p.sub.Subject, word("nothing"))
	p.expect(word("nothing"))
}

// calling runs a call that is to return "done", and returns a function that waits for it.
func calling(t *testing.T, call func(context.Context) (string, error)) (wait func()) {
	var got string
	ctx, ended := within(t), make(chan error, 1)
	go func() {
		var err error
		got, err = call(ctx)
		ended <- err
	}()
	return func() {
		t.Helper()
		if err := <-ended; err != nil || got != "done" {
			t.Errorf("the call returned %q, %v", got, err)
		}
	}
}

const (
	doneAnswer = `{"reply":"done"}`
	busyAnswer = `{"error":{"code":"busy","message":"no"}}`
	twoOfFive  = `{"objects":2,"objects_total":5,"bytes":0}`
)

func TestWireOfPlainRequests(t *testing.T) {
	nc := conn(t)
	serve(t, nc, rpc.On("test.served", func(context.Context, api.Nothing) (string, error) { return "done", nil }))
	playCaller(t, nc, "test.served", nil).expect(word(doneAnswer))
	playCaller(t, nc, "test.served", header("unknown")).expect(frame("end", doneAnswer))

	service := play(t, nc, "test.played")
	wait := calling(t, func(ctx context.Context) (string, error) {
		return callPlain[string](ctx, nc, "test.played", api.Nothing{})
	})
	service.send(service.expectRequest(), word(doneAnswer))
	wait()

	// A service may ignore all options.
	wait = calling(t, func(ctx context.Context) (string, error) {
		return callQuery[string](ctx, nc, "test.played", api.Nothing{})
	})
	service.send(service.expectRequest("take", "parts"), word(doneAnswer))
	wait()
}

func TestWireServesParts(t *testing.T) {
	nc, subject := onWire(t)
	const partBytes = 512 << 10
	text := strings.Repeat("m", partBytes)
	whole := `{"reply":"` + text + `"}`
	serve(t, nc, rpc.On(subject, func(context.Context, api.Nothing) (string, error) { return text, nil }))
	caller := playCaller(t, nc, subject, header("take", "parts"))
	caller.send(caller.expect(frame("taken", "")), word(""))
	if pace := caller.expect(frame("part", whole[:partBytes])) + caller.expect(frame("end", whole[partBytes:])); pace != "" {
		t.Errorf("the answer has a reply subject: %s", pace)
	}
	caller = playCaller(t, nc, subject, header("take"))
	caller.send(caller.expect(frame("taken", "")), word(""))
	caller.expect(frame("end", whole))
}

func TestWireServesNothingWithoutGo(t *testing.T) {
	nc, subject := onWire(t)
	stop := serve(t, nc, rpc.On(subject, func(context.Context, api.Nothing) (string, error) {
		t.Error("the request was executed")
		return "", nil
	}))
	player{t: t, nc: nc}.send(subject, &nats.Msg{Reply: "_INBOX.gone", Header: header("take"), Data: []byte("{}")})
	caller := playCaller(t, nc, subject, header("take"))
	pace := caller.expect(frame("taken", ""))
	if !strings.HasPrefix(pace, "tidemark.pace.") {
		t.Errorf("no user may publish to %q", pace)
	}
	stop()
	caller.expect(frame("returned", pace))
	caller.expectNothing()
}

func TestWireServesProgress(t *testing.T) {
	nc, subject := onWire(t)
	stop := serve(t, nc, rpc.OnLong(subject, func(ctx context.Context, _ api.Nothing, onProgress func(rpc.Progress)) (string, error) {
		onProgress(rpc.Progress{Objects: 2, ObjectsTotal: 5})
		<-ctx.Done()
		return "done", nil
	}))
	caller := playCaller(t, nc, subject, header("progress"))
	progress := frame("progress", twoOfFive)
	caller.expect(progress)
	stop()
	caller.expect(frame("end", doneAnswer), progress)
}

func TestWireServesSeries(t *testing.T) {
	nc, subject := onWire(t)
	outcome := make(chan error, 1)
	stop := serve(t, nc, rpc.OnSeries(subject, func(_ context.Context, _ api.Nothing, send func([]byte) error) error {
		for _, part := range []string{"one", "two"} {
			if err := send([]byte(part)); err != nil {
				return err
			}
		}
		return <-outcome
	}))
	series := func(err error) player {
		outcome <- err
		caller := playCaller(t, nc, subject, header("paced"))
		pace := caller.expect(frame("part", "one"))
		caller.send(pace, word("hold"))
		caller.expectNothing()
		caller.send(pace, word("next"))
		caller.expect(frame("part", "two"))
		return caller
	}
	series(fault.New(fault.Busy, "no")).expect(frame("end", busyAnswer))
	caller := series(nil)
	stop()
	caller.expectNothing()
}

// Only one member at a time is told to go.
func TestWireAsksOneMember(t *testing.T) {
	nc, subject := onWire(t)
	group := play(t, nc, subject)
	first, late, last := play(t, nc, rpc.PaceSubject()), play(t, nc, rpc.PaceSubject()), play(t, nc, rpc.PaceSubject())
	wait := calling(t, func(ctx context.Context) (string, error) {
		return callQuery[string](ctx, nc, subject, api.Nothing{})
	})
	inbox := group.expectRequest("take", "parts")
	first.request(inbox, frame("taken", ""))
	first.expect(word(""))
	late.request(inbox, frame("taken", ""))
	late.send(inbox, frame("returned", late.sub.Subject))
	first.send(inbox, frame("returned", first.sub.Subject))
	last.request(group.expectRequest("take", "parts"), frame("taken", ""))
	last.expect(word(""))
	last.send(inbox, frame("part", `{"reply":"don`))
	last.send(inbox, frame("end", `e"}`))
	wait()
	late.expectNothing()
}

func TestWireAsksForProgress(t *testing.T) {
	nc, subject := onWire(t)
	service := play(t, nc, subject)
	var told []rpc.Progress
	wait := calling(t, func(ctx context.Context) (string, error) {
		return callLong[string](ctx, nc, subject, api.Nothing{}, sitetest.WaitTimeout, func(p rpc.Progress) { told = append(told, p) })
	})
	inbox := service.expectRequest("progress", "parts")
	service.send(inbox, frame("progress", twoOfFive))
	service.send(inbox, frame("end", doneAnswer))
	wait()
	if !slices.Equal(told, []rpc.Progress{{Objects: 2, ObjectsTotal: 5}}) {
		t.Errorf("told %+v", told)
	}
}

func TestWireAsksForSeries(t *testing.T) {
	nc, subject := onWire(t)
	service, sender := play(t, nc, subject), play(t, nc, rpc.PaceSubject())
	series, err := rpc.CallSeries(nc, subject, api.Nothing{})
	if err != nil {
		t.Fatal(err)
	}
	defer series.Close()
	inbox := service.expectRequest("paced")
	sender.request(inbox, frame("part", "more"))
	if data, err := series.Next(within(t)); err != nil || string(data) != "more" {
		t.Errorf("the part: %q, %v", data, err)
	}
	sender.expectNothing()
	sender.send(inbox, frame("end", busyAnswer))
	if _, err := series.Next(within(t)); fault.CodeOf(err) != fault.Busy {
		t.Errorf("the end: %v", err)
	}
	sender.expect(word("next"))
}

// BenchmarkCall measures both ends of a request, and the server between them.
func BenchmarkCall(b *testing.B) {
	nc := conn(b)
	serve(b, nc, rpc.On("test.work", func(context.Context, question) (answer, error) { return answer{"done"}, nil }))
	for name, call := range map[string]func(context.Context, *nats.Conn, string, any) (answer, error){
		"plain": callPlain[answer], "taken": callTaken[answer],
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := call(b.Context(), nc, "test.work", question{}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
