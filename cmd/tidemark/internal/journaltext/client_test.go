package journaltext

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
	"time"

	"tidemark/events"
)

func TestRequestAndNoticeAreReadAsTheyWereWritten(t *testing.T) {
	for mode := range events.Caching + 1 {
		entry := events.Notice{What: events.ImageHeld, Client: 7, Image: 1, Mode: mode, Gap: 5, Policy: events.ClientPolicy{Window: time.Second}}.Entry()
		entry.Request = events.Request{Client: 7, Number: 3, Answered: 2, Refused: true}
		text, err := Line{Position: 9, Entry: entry}.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		if l, err := ParseLine(bytes.TrimSpace(text)); err != nil || !reflect.DeepEqual(l.Entry, entry) {
			t.Errorf("%s is read as %+v, %v", text, l.Entry, err)
		}
	}
}

func TestWrongRequestOrNoticeIsRefused(t *testing.T) {
	for _, member := range []string{
		`"request":{"client":"xyz"}`, `"request":{"number":1,"answered":2}`, `"request":null`, `"notice":{"mode":"all"}`, `"notice":{"mode":3}`, `"notice":[]`,
	} {
		var l Line
		if err := l.UnmarshalJSON([]byte(`{"position":{"tag":1,"entry":1},"kind":"flushed",` + member + `}`)); !errors.Is(err, ErrEvent) {
			t.Errorf("%s: %v", member, err)
		}
	}
}
