package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Spec is what a declaration says about a request, besides its types.
type Spec struct {
	// Name is the subject, or for a request to a host its end. A "*" stands for a name; see [Request.At].
	Name     string
	OfHost   bool // the host of a directory serves it
	Exchange rpc.Exchange
	traits   Trait
}

// A Trait is a property of a request.
type Trait uint8

// The traits.
const (
	// Repeatable means that a second execution does no harm, so that [Retry] may send it again after a timeout. If such a
	// request changes something, it must be declared as [rpc.Taken]: a plain one counts as a query.
	Repeatable Trait = 1 << iota
	// PrimaryOnly means that a replica refuses it with not_primary.
	PrimaryOnly
	// Monitor and the next two are the roles whose keys may send it, besides the operator's. A driver is also a gateway.
	// That a request changes nothing is not enough for a monitor, which must not see the content of images.
	Monitor
	Gateway
	Driver
	// Drill is the role of a monitor that may also run drills. The service must confine such a request to their clones.
	Drill
)

// Has reports whether the request has a trait.
func (s Spec) Has(t Trait) bool { return s.traits&t != 0 }

// String returns the name.
func (s Spec) String() string { return s.Name }

// Subject returns the request's subject, with a wildcard for each directory or name that is left open.
func (s Spec) Subject() string {
	if s.OfHost {
		return HostSubject("*", s)
	}
	return s.Name
}

// Declaration is a request of any type.
type Declaration interface {
	fmt.Stringer
	spec() Spec
}

func (s Spec) spec() Spec { return s }

// declared grows only while packages are initialised.
var declared []Spec

// All returns the requests that the program's packages declare.
func All() []Spec { return slices.Clone(declared) }

// declare adds the traits to a request's specification, registers the request for [All], and returns the specification.
func declare(s Spec, traits []Trait) Spec {
	for _, t := range traits {
		s.traits |= t
	}
	declared = append(declared, s)
	return s
}

// Request is a request with a Body that one service answers with a Reply.
//
// Each package that names a request compiles all of its methods, promoted ones too, four times. So the methods are few
// and short, [HostRequest] does not embed this type, and what only some requests need is a function.
type Request[Body, Reply any] struct{ Spec }

// ofSite declares a request to a service of the site.
func ofSite[Body, Reply any](name string, exchange rpc.Exchange, traits ...Trait) Request[Body, Reply] {
	return Request[Body, Reply]{declare(Spec{Name: prefix + name, Exchange: exchange}, traits)}
}

// At returns the request for one pool, repository or node: names replace the wildcards of its subject, in order.
func (r Request[Body, Reply]) At(names ...string) Request[Body, Reply] {
	for _, name := range names {
		r.Name = strings.Replace(r.Name, "*", events.Token(name), 1)
	}
	return r
}

// Call sends the request and returns its reply. The errors are those of [rpc.Call], as the target explains them.
func (r Request[Body, Reply]) Call(ctx context.Context, to Target, body Body) (Reply, error) {
	return callTarget[Reply](ctx, to, r.Spec, body)
}

// Do is [Request.Call] for a caller that does not need the reply.
func (r Request[Body, Reply]) Do(ctx context.Context, to Target, body Body) error {
	_, err := callTarget[Reply](ctx, to, r.Spec, body)
	return err
}

// Handle returns a handler that answers the request with f.
func (r Request[Body, Reply]) Handle(f func(context.Context, Body) (Reply, error)) rpc.Handler {
	return handle(r.Name, r.Exchange, f)
}

// HandleLong is [Request.Handle] for a function that reports its progress.
func (r Request[Body, Reply]) HandleLong(f func(context.Context, Body, func(rpc.Progress)) (Reply, error)) rpc.Handler {
	return rpc.OnLong(r.Name, f)
}

// HandleShared is [Request.Handle] for a peer's request about any pool; see [rpc.OnShared].
func HandleShared[Body, Reply any](
	r Request[Body, Reply], pool func(Body) string, f func(context.Context, Body) (Reply, error),
) rpc.Handler {
	return rpc.OnShared(r.Name, pool, f)
}

// callTarget sends the request s with a body to a target, and returns the reply. The target chooses the connection and
// the subject, and may call send more than once.
func callTarget[Reply any](ctx context.Context, to Target, s Spec, body any) (reply Reply, err error) {
	send := func(ctx context.Context, nc *nats.Conn, subject string, o rpc.Options) (err error) {
		reply, err = rpc.Call[Reply](ctx, nc, subject, body, o)
		return err
	}
	err = to.Send(ctx, Call{Request: s, Exchange: s.Exchange, send: send})
	return reply, err
}

func handle[Body, Reply any](subject string, exchange rpc.Exchange, f func(context.Context, Body) (Reply, error)) rpc.Handler {
	if exchange == rpc.Long {
		return rpc.OnLong(subject, func(ctx context.Context, body Body, _ func(rpc.Progress)) (Reply, error) { return f(ctx, body) })
	}
	return rpc.On(subject, f)
}

// HostRequest is a request to the host of a directory. Its [Target] names the directory.
type HostRequest[Body, Reply any] struct{ Spec }

// OfHost declares a request to the host of a directory. Call it only to initialise a package-level variable. If this
// package cannot import a request's types, the request is declared in the package of those types. Such a request cannot
// be granted to a role such as [Monitor].
func OfHost[Body, Reply any](name string, exchange rpc.Exchange, traits ...Trait) HostRequest[Body, Reply] {
	return HostRequest[Body, Reply]{declare(Spec{Name: name, OfHost: true, Exchange: exchange}, traits)}
}

// Retyped returns a request with other types.
func Retyped[Body, Reply any](d Declaration) HostRequest[Body, Reply] {
	return HostRequest[Body, Reply]{d.spec()}
}

// Call is [Request.Call].
func (r HostRequest[Body, Reply]) Call(ctx context.Context, to Target, body Body) (Reply, error) {
	return callTarget[Reply](ctx, to, r.Spec, body)
}

// Do is [Request.Do].
func (r HostRequest[Body, Reply]) Do(ctx context.Context, to Target, body Body) error {
	_, err := callTarget[Reply](ctx, to, r.Spec, body)
	return err
}

// Handle is [Request.Handle] for one directory.
func (r HostRequest[Body, Reply]) Handle(id events.DirectoryID, f func(context.Context, Body) (Reply, error)) rpc.Handler {
	return handle(HostSubject(id, r.Spec), r.Exchange, f)
}

// HandleLong is [Request.HandleLong] for one directory.
func (r HostRequest[Body, Reply]) HandleLong(
	id events.DirectoryID, f func(context.Context, Body, func(rpc.Progress)) (Reply, error),
) rpc.Handler {
	return rpc.OnLong(HostSubject(id, r.Spec), f)
}

// Amend makes the request's handler among handlers edit its reply; see [rpc.Amended].
func Amend[Body, Reply any](r HostRequest[Body, Reply], id events.DirectoryID, handlers []rpc.Handler, amend func(*Reply)) []rpc.Handler {
	return rpc.Amended(handlers, HostSubject(id, r.Spec), amend)
}

// SeriesRequest is a request that a host answers in binary, with an [rpc.Series].
type SeriesRequest[Body any] struct{ Spec }

func series[Body any](name string, traits ...Trait) SeriesRequest[Body] {
	return SeriesRequest[Body]{declare(Spec{Name: name, OfHost: true, Exchange: rpc.Paced}, traits)}
}

// Open sends the request.
func (r SeriesRequest[Body]) Open(to Route, body Body) (*rpc.Series, error) {
	return rpc.CallSeries(to.Conn, SeatSubject(to.Seat, r), body)
}

// Handle returns a handler that answers the request about a directory with the messages that f sends.
func (r SeriesRequest[Body]) Handle(
	id events.DirectoryID, f func(ctx context.Context, body Body, send func([]byte) error) error,
) rpc.Handler {
	return rpc.OnSeries(HostSubject(id, r.Spec), f)
}

// EachRequest is a request that each process which serves it answers.
type EachRequest[Body, Reply any] struct{ Spec }

func ofEach[Body, Reply any](name string, traits ...Trait) EachRequest[Body, Reply] {
	return EachRequest[Body, Reply](ofSite[Body, Reply](name, rpc.Each, traits...))
}

// Call sends the request and returns the replies; see [rpc.CallEach].
func (r EachRequest[Body, Reply]) Call(ctx context.Context, nc *nats.Conn, body Body) ([]Reply, error) {
	return rpc.CallEach[Reply](ctx, nc, r.Name, body)
}

// Handle returns a handler that gives this process's answer with f.
func (r EachRequest[Body, Reply]) Handle(f func(context.Context, Body) (Reply, error)) rpc.Handler {
	return rpc.OnEach(r.Name, f)
}
