package attach

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// saveRefused logs a refused change as a change of a conflict image. That is an ordinary image of the target's size,
// empty except for such writes. It is mirrored, and stays until an operator removes it.
func (a *clientConn) saveRefused(ctx context.Context, e events.Entry, why error) error {
	id, offset, length, _ := events.Range(e.Event)
	conflict := a.conflicts[id]
	create := conflict == nil || a.server.cfg.Writer.Removed(conflict) || conflict.ReadOnly() || offset+length > conflict.Size()
	// The last refusal spoiled only the hold of that time, and the client may have reopened the image since.
	if h := a.handle(clienttable.Subject{Image: id}); create || h != nil && !h.Spoiled {
		target := a.describeAsKnown(id)
		target.Size = max(target.Size, (offset+length+ops.SectorBytes-1)/ops.SectorBytes*ops.SectorBytes)
		if create {
			var err error
			if conflict, err = a.createConflictImage(ctx, target); err != nil {
				return err
			}
		}
		text := fmt.Sprintf("request %d to image %s is refused: %v; refused writes are kept in %s", e.Request.Number, target.Name, why, conflict.Name())
		if err := a.server.withLock(ctx, func(context.Context) error {
			return a.logRefusal(clienttable.Subject{Image: id}, text, events.Request{})
		}); err != nil {
			return err
		}
		a.conflicts[id] = conflict
	}
	e.Request.Refused = true
	return a.submit(ctx, conflict, events.Entry{Request: e.Request, Event: events.About(e.Event, func(events.ImageID) events.ImageID { return conflict.ID() })}, false)
}

// logRefusal logs and publishes why a request was refused. request is zero unless the notice is the only record of the
// request. The caller holds the operation lock.
func (a *clientConn) logRefusal(about clienttable.Subject, text string, request events.Request) error {
	r := a.server
	e := events.Notice{What: events.RequestRefused, Client: a.id, Image: about.Image, Snapshot: about.Snapshot, Text: text}.Entry()
	e.Request = request
	if err := r.logEntry(e); err != nil {
		return err
	}
	r.cfg.Dir.Log.Error("a client's request is refused", "client", a.id.String(), "why", text)
	r.cfg.Dir.NoteWith(a.id.String(), events.WritesKept, text)
	a.refreshHandles()
	return nil
}

// describeAsKnown describes an image as the client knew it. Its ID may be unused by now, or belong to another image.
func (a *clientConn) describeAsKnown(id events.ImageID) clientproto.Description {
	subject := clienttable.Subject{Image: id}
	i := slices.IndexFunc(a.known, func(d clientproto.Description) bool { return d.Subject == subject })
	if i >= 0 && ops.CheckImage(a.known[i].Name, a.known[i].Size, a.known[i].ObjectSize) == nil {
		return a.known[i]
	}
	d, _ := a.describe(subject)
	d.Name, d.ObjectSize = cmp.Or(d.Name, fmt.Sprintf("image-%d", id)), cmp.Or(d.ObjectSize, store.ObjectSizeDefault)
	return d
}

func (a *clientConn) createConflictImage(ctx context.Context, target clientproto.Description) (*store.Image, error) {
	l := &a.server.cfg
	var created events.ImageCreated
	intents := []func() (events.Event, error){
		func() (events.Event, error) {
			name := host.ConflictName(target.Name, l.Tail.Marks().Logged.Position)
			created = events.ImageCreated{Image: l.Replica.NextImageID(), Name: name, Size: target.Size, ObjectSize: target.ObjectSize}
			return created, cmp.Or(ops.CheckSize(target.Size), ops.CheckImageLimit(l.Replica))
		},
		func() (events.Event, error) {
			return events.MetadataSet{Image: created.Image, Key: host.ConflictOfKey, Value: target.Name}, nil
		},
		func() (events.Event, error) {
			return events.MetadataSet{Image: created.Image, Key: host.ConflictClientKey, Value: a.id.String()}, nil
		},
	}
	for _, intend := range intents {
		if _, err := l.Ops.Run(ctx, ops.Operation{Isolation: ops.Shared, Recovers: true, Intend: intend}); err != nil {
			return nil, err
		}
	}
	return ops.FindImage(l.Replica, created.Name)
}

// printable replaces the unprintable characters of a client's name, which appears in tables and logs.
func printable(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, name)
}
