package journal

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
)

// keep logs a change that is refused as one of a conflict image. That is an image like any other, of the size of
// the one that was meant, and empty but for such writes: it is mirrored, and stays until somebody removes it.
func (a *attachment) keep(ctx context.Context, e events.Entry, why error) error {
	id, offset, length, _ := events.Range(e.Event)
	kept := a.kept[id]
	anew := kept == nil || a.reception.cfg.Writer.gone(kept) || kept.ReadOnly() || offset+length > kept.Size()
	// The image may have been opened again since the last refusal, which has spoiled only the hold before.
	if h := a.handle(clienttable.Subject{Image: id}); anew || h != nil && !h.Spoiled {
		meant := a.describeMeant(id)
		meant.Size = max(meant.Size, (offset+length+sectorBytes-1)/sectorBytes*sectorBytes)
		if anew {
			var err error
			if kept, err = a.makeConflict(ctx, meant); err != nil {
				return err
			}
		}
		text := fmt.Sprintf("request %d to image %s is refused: %v; refused writes are kept in %s", e.Request.Number, meant.Name, why, kept.Name())
		if err := a.reception.alone(ctx, func(context.Context) error {
			return a.noteRefusal(clienttable.Subject{Image: id}, text, events.Request{})
		}); err != nil {
			return err
		}
		a.kept[id] = kept
	}
	e.Request.Refused = true
	return a.submit(ctx, kept, events.Entry{Request: e.Request, Event: events.About(e.Event, func(events.ImageID) events.ImageID { return kept.ID() })}, false)
}

// noteRefusal logs and tells why something was refused. request is zero unless the notice is all that is kept of it.
// It is called in a turn.
func (a *attachment) noteRefusal(about clienttable.Subject, text string, request events.Request) error {
	r := a.reception
	e := events.Notice{What: events.RequestRefused, Client: a.id, Image: about.Image, Snapshot: about.Snapshot, Text: text}.Entry()
	e.Request = request
	if err := r.log(e); err != nil {
		return err
	}
	r.cfg.Dir.Log.Error("a client's request is refused", "client", a.id.String(), "why", text)
	r.cfg.Dir.NoteWith(a.id.String(), events.WritesKept, text)
	a.refreshHandles()
	return nil
}

// describeMeant describes an image as the client knew it: its number may be another's by now, or nobody's.
func (a *attachment) describeMeant(id events.ImageID) clientproto.Description {
	subject := clienttable.Subject{Image: id}
	i := slices.IndexFunc(a.known, func(d clientproto.Description) bool { return d.Subject == subject })
	if i >= 0 && checkImage(a.known[i].Name, a.known[i].Size, a.known[i].ObjectSize) == nil {
		return a.known[i]
	}
	d, _ := a.describe(subject)
	d.Name, d.ObjectSize = cmp.Or(d.Name, fmt.Sprintf("image-%d", id)), cmp.Or(d.ObjectSize, store.ObjectSizeDefault)
	return d
}

func (a *attachment) makeConflict(ctx context.Context, meant clientproto.Description) (*store.Image, error) {
	l := &a.reception.cfg
	var created events.ImageCreated
	intents := []func() (events.Event, error){
		func() (events.Event, error) {
			name := host.ConflictName(meant.Name, l.Tail.Marks().Logged.Position)
			created = events.ImageCreated{Image: l.Replica.NextImageID(), Name: name, Size: meant.Size, ObjectSize: meant.ObjectSize}
			return created, cmp.Or(checkSize(meant.Size), roomForImage(l.Replica))
		},
		func() (events.Event, error) {
			return events.MetadataSet{Image: created.Image, Key: host.ConflictOfKey, Value: meant.Name}, nil
		},
		func() (events.Event, error) {
			return events.MetadataSet{Image: created.Image, Key: host.ConflictClientKey, Value: a.id.String()}, nil
		},
	}
	for _, intend := range intents {
		if _, err := l.Ops.run(ctx, operation{isolation: sharing, recovers: true, intend: intend}); err != nil {
			return nil, err
		}
	}
	return imageOf(l.Replica, created.Name)
}

// printable keeps what a client calls itself from being more than text in tables and logs.
func printable(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, name)
}
