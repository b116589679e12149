package rpc

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
)

// callerKey is the context key of [Caller].
type callerKey struct{}

// Caller returns an ID of the NATS connection that sent the request being handled. The ID is the random prefix that
// nats.go gives all reply subjects of one connection, so it does not depend on what the program claims about itself.
// Caller returns "" outside a handler.
func Caller(ctx context.Context) string {
	caller, _ := ctx.Value(callerKey{}).(string)
	return caller
}

// withCaller returns a context in which [Caller] returns the prefix of the request's reply subject.
func withCaller(ctx context.Context, reply string) context.Context {
	prefixEnd := max(0, strings.LastIndexByte(reply, '.'))
	return context.WithValue(ctx, callerKey{}, reply[:prefixEnd])
}

// levelHeader carries the protocol level of a request's sender.
const levelHeader = "Tidemark-Level"

// withLevel returns a copy of a request's header that announces this process's level.
func withLevel(header nats.Header) nats.Header {
	announced := nats.Header{levelHeader: {strconv.Itoa(int(events.LevelNewest))}}
	maps.Copy(announced, header)
	return announced
}

// levelIn returns the level that a request's header announces, or zero.
func levelIn(header nats.Header) events.Level {
	level, _ := strconv.ParseUint(header.Get(levelHeader), 10, 16)
	return events.Level(level)
}

// readsHeader carries the journal revision that the sender of a request can read.
const readsHeader = "Tidemark-Reads"

// readsKey is the context key of [Reads].
type readsKey struct{}

// FollowerHeader returns the header for a follower's request to its source. The header has reads, the newest revision
// of the journal's format that the follower can read. It also has the values that [WithLagAllowed],
// [WithHistoryStarts], [WithQuarantined], [WithCopying] and [WithPass] have put into ctx.
func FollowerHeader(ctx context.Context, reads events.Revision) nats.Header {
	header := nats.Header{readsHeader: {strconv.Itoa(int(reads))}}
	if lag := LagAllowed(ctx); lag > 0 {
		header.Set(lagAllowedHeader, lag.String())
	}
	if starts := HistoryStarts(ctx); starts != "" {
		header.Set(historyStartsHeader, string(starts))
	}
	if Quarantined(ctx) {
		header.Set(quarantinedHeader, "true")
	}
	if Copying(ctx) {
		header.Set(copyingHeader, "true")
	}
	if pass := Pass(ctx); pass != "" {
		header.Set(passHeader, pass)
	}
	return header
}

// Reads returns the journal revision that the sender of a request can read, or zero if it sent none.
func Reads(ctx context.Context) events.Revision {
	reads, _ := ctx.Value(readsKey{}).(events.Revision)
	return reads
}

// withFollowerHeaders reverses [FollowerHeader]: it puts the values of a request's header into the handler's context.
func withFollowerHeaders(ctx context.Context, header nats.Header) context.Context {
	if lag, err := time.ParseDuration(header.Get(lagAllowedHeader)); err == nil {
		ctx = WithLagAllowed(ctx, max(lag, 0))
	}
	if starts := events.HistoryStarts(header.Get(historyStartsHeader)); starts != "" {
		ctx = WithHistoryStarts(ctx, events.HistoryStartsOf(starts.Positions()))
	}
	if header.Get(quarantinedHeader) != "" {
		ctx = WithQuarantined(ctx)
	}
	if header.Get(copyingHeader) != "" {
		ctx = WithCopying(ctx)
	}
	if pass := header.Get(passHeader); pass != "" {
		ctx = WithPass(ctx, pass)
	}
	reads, err := strconv.ParseUint(header.Get(readsHeader), 10, 16)
	if err != nil {
		return ctx
	}
	return context.WithValue(ctx, readsKey{}, events.Revision(reads))
}

// lagAllowedHeader carries [events.PositionCommitted.LagAllowed].
const lagAllowedHeader = "Tidemark-Lag-Allowed"

type lagAllowedKey struct{}

// WithLagAllowed makes [FollowerHeader] say how far the sender may lag.
func WithLagAllowed(ctx context.Context, lag time.Duration) context.Context {
	return context.WithValue(ctx, lagAllowedKey{}, lag)
}

// LagAllowed returns how far the sender of a request may lag, or zero if it sent no value.
func LagAllowed(ctx context.Context) time.Duration {
	lag, _ := ctx.Value(lagAllowedKey{}).(time.Duration)
	return lag
}

// historyStartsHeader carries [events.PositionCommitted.Starts].
const historyStartsHeader = "Tidemark-History-Starts"

type historyStartsKey struct{}

// WithHistoryStarts makes [FollowerHeader] say where the histories of the sender and its followers start.
func WithHistoryStarts(ctx context.Context, starts events.HistoryStarts) context.Context {
	return context.WithValue(ctx, historyStartsKey{}, starts)
}

// HistoryStarts returns the starts that the sender of a request has sent, if any.
func HistoryStarts(ctx context.Context) events.HistoryStarts {
	starts, _ := ctx.Value(historyStartsKey{}).(events.HistoryStarts)
	return starts
}

// quarantinedHeader carries [events.PositionCommitted.Quarantined].
const quarantinedHeader = "Tidemark-Quarantined"

type quarantinedKey struct{}

// WithQuarantined makes [FollowerHeader] say that the sender has a quarantined image.
func WithQuarantined(ctx context.Context) context.Context {
	return context.WithValue(ctx, quarantinedKey{}, true)
}

// Quarantined reports whether the sender of a request has said that it has a quarantined image.
func Quarantined(ctx context.Context) bool { return ctx.Value(quarantinedKey{}) != nil }

// copyingHeader carries [events.PositionCommitted.Copying].
const copyingHeader = "Tidemark-Copying"

type copyingKey struct{}

// WithCopying makes [FollowerHeader] say that the sender reports for the new copy of a resync, which cannot be promoted.
func WithCopying(ctx context.Context) context.Context {
	return context.WithValue(ctx, copyingKey{}, true)
}

// Copying reports whether the sender of a request has said that it reports for the new copy of a resync.
func Copying(ctx context.Context) bool { return ctx.Value(copyingKey{}) != nil }

// passHeader carries the secret that proves a follower's site; see [events.PairingKeys].PassHash.
const passHeader = "Tidemark-Pass" //nolint:gosec // the name of a header

type passKey struct{}

// WithPass makes [FollowerHeader] carry a site's pass. A pass is for one receiver.
func WithPass(ctx context.Context, pass string) context.Context {
	return context.WithValue(ctx, passKey{}, pass)
}

// Pass returns the pass that the sender of a request has sent, if any.
func Pass(ctx context.Context) string {
	pass, _ := ctx.Value(passKey{}).(string)
	return pass
}
