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
//
//go:noinline
func declare(s Spec, traits []Trait) Spec {
	for _, t := range traits {
		s.traits |= t
	}
	declared = append(declared, s)
	return s
}

// Request is a request with a Body that one service answers with a Reply.
//
// Its methods have type parameters of their own, so that they are compiled only where they are called. Any other method
// is compiled four times for each request, in each package that names the request, which doubles the time of a build.
type Request[Body, Reply any] struct{ Spec }

// ofSite declares a request to a service of the site.
func ofSite[Body, Reply any](name string, exchange rpc.Exchange, traits ...Trait) Request[Body, Reply] {
	return Request[Body, Reply]{declare(Spec{Name: prefix + name, Exchange: exchange}, traits)}
}

// At returns the request for one pool, repository or node: names replace the wildcards of its subject, in order.
func (r Request[Body, Reply]) At[Name ~string](names ...Name) Request[Body, Reply] {
	for _, name := range names {
		r.Name = strings.Replace(r.Name, "*", events.Token(string(name)), 1)
	}
	return r
}

// Call sends the request and returns its reply. The errors are those of [rpc.Call], as the target explains them.
func (r Request[Body, Reply]) Call[T Target](ctx context.Context, to T, body Body) (reply Reply, err error) {
	err = callTarget(ctx, to, r.Spec, body, &reply)
	return reply, err
}

// Do is [Request.Call] for a caller that does not need the reply.
func (r Request[Body, Reply]) Do[T Target](ctx context.Context, to T, body Body) error {
	return callTarget(ctx, to, r.Spec, body, new(Reply))
}

// Handle returns a handler that answers the request with f.
func (r Request[Body, Reply]) Handle[F ~func(context.Context, Body) (Reply, error)](f F) rpc.Handler {
	return handle(r.Spec, "", f)
}

// HandleLong is [Request.Handle] for a function that reports its progress.
func (r Request[Body, Reply]) HandleLong[F ~func(context.Context, Body, func(rpc.Progress)) (Reply, error)](f F) rpc.Handler {
	return handle(r.Spec, "", f)
}

// HandleShared is [Request.Handle] for a peer's request about any pool; see [rpc.OnShared].
func HandleShared[Body, Reply any](
	r Request[Body, Reply], pool func(Body) string, f func(context.Context, Body) (Reply, error),
) rpc.Handler {
	return rpc.OnShared(r.Name, pool, f)
}

// callTarget sends the request s with a body to a target, and stores the reply. The target chooses the connection and the
// subject, and may send the request more than once.
//
//go:noinline
func callTarget(ctx context.Context, to Target, s Spec, body, reply any) error {
	send := func(ctx context.Context, nc *nats.Conn, subject string, o rpc.Options) error {
		return rpc.Call(ctx, nc, subject, body, reply, o)
	}
	return to.Send(ctx, Call{Request: s, Exchange: s.Exchange, send: send})
}

// handle returns the handler of a request with the exchange of s. id is empty for a request to the site.
//
//go:noinline
func handle(s Spec, id events.DirectoryID, f any) rpc.Handler {
	subject := s.Name
	if s.OfHost {
		subject = HostSubject(id, s)
	}
	switch s.Exchange {
	case rpc.Long:
		return rpc.OnLong(subject, f)
	case rpc.Paced:
		return rpc.OnSeries(subject, f)
	case rpc.Each:
		return rpc.OnEach(subject, f)
	default:
		return rpc.On(subject, f)
	}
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
func (r HostRequest[Body, Reply]) Call[T Target](ctx context.Context, to T, body Body) (reply Reply, err error) {
	err = callTarget(ctx, to, r.Spec, body, &reply)
	return reply, err
}

// Do is [Request.Do].
func (r HostRequest[Body, Reply]) Do[T Target](ctx context.Context, to T, body Body) error {
	return callTarget(ctx, to, r.Spec, body, new(Reply))
}

// Handle is [Request.Handle] for one directory.
func (r HostRequest[Body, Reply]) Handle[F ~func(context.Context, Body) (Reply, error)](id events.DirectoryID, f F) rpc.Handler {
	return handle(r.Spec, id, f)
}

// HandleLong is [Request.HandleLong] for one directory.
func (r HostRequest[Body, Reply]) HandleLong[F ~func(context.Context, Body, func(rpc.Progress)) (Reply, error)](id events.DirectoryID, f F) rpc.Handler {
	return handle(r.Spec, id, f)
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
	return handle(r.Spec, id, f)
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
func (r EachRequest[Body, Reply]) Handle[F ~func(context.Context, Body) (Reply, error)](f F) rpc.Handler {
	return handle(r.Spec, "", f)
}
