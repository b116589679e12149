package softlog

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
)

// batchBytes bounds the data in flight to the owner.
const batchBytes = 4 << 20

// AwaitUndelivered returns true when the log has a write to deliver, and false if ctx ends first. Only one goroutine
// may call it.
func (l *Log) AwaitUndelivered(ctx context.Context) bool {
	for {
		if writes, _ := l.Undelivered(); writes > 0 {
			return true
		}
		select {
		case <-l.news:
		case <-ctx.Done():
			return false
		}
	}
}

// oldest returns the first undelivered write; nil if there is none.
func (l *Log) oldest() *write {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.settled == len(l.writes) {
		return nil
	}
	return l.writes[l.settled]
}

// batch returns the oldest undelivered writes of an epoch, at most as many as an owner retains outcomes for. It syncs
// them, and the outcomes of all earlier writes.
func (l *Log) batch(line uint64) ([]*write, error) {
	l.mu.RLock()
	all, n, bytes := l.writes[l.settled:], 0, uint64(0)
	for ; n < min(len(all), clienttable.OutcomesMax) && all[n].Line == line && bytes < batchBytes; n++ {
		bytes += all[n].dataBytes()
	}
	all = slices.Clone(all[:n])
	l.mu.RUnlock()
	return all, l.Sync()
}

// request encodes an undelivered write for the owner, with data as the buffer. The outcomes up to answered are known.
// The owner resolves references to later writes.
func (w *write) request(answered uint64, data []byte) (clientproto.Soft, error) {
	e := events.Entry{Request: events.Request{Number: w.Number, Answered: answered}, Before: make([]events.Position, len(w.before))}
	for i, b := range w.before {
		if e.Before[i] = b.Version; b.Earlier != 0 {
			e.Before[i] = clientproto.Back(w.Number - b.Earlier)
		}
	}
	var err error
	switch w.Kind {
	case written:
		e.Event, err = events.Written{Image: w.Image, Offset: w.Offset, Data: data[:w.Length]}, w.read(data[:w.Length], w.Offset)
	case zeroed:
		e.Event = events.Zeroed{Image: w.Image, Offset: w.Offset, Length: w.Length}
	default:
		e.Event = events.Discarded{Image: w.Image, Offset: w.Offset, Length: w.Length}
	}
	return clientproto.Soft{Name: w.name, Size: w.Size, ObjectSize: w.ObjectSize, ImageVersion: w.ImageVersion, Request: events.EncodeEntry(e)}, err
}
