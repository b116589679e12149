package parcel

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tidemark/internal/job"
)

func TestOnlyTheNextIntactMessageIsTaken(t *testing.T) {
	read := func(message []byte, number uint64) (all string, err error) {
		err = eachWrite(message, number, func(data []byte, offset uint64) error {
			all += fmt.Sprintf("%s@%d ", data, offset)
			return nil
		})
		return all, err
	}
	message := appendWrite(appendWrite(make([]byte, messageHeadBytes), []byte("one"), 9), []byte("two"), 1<<32)
	finishMessage(message, 7)
	if got, err := read(message, 7); got != "one@9 two@4294967296 " || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	refused := func(message []byte, number uint64) {
		t.Helper()
		if got, err := read(message, number); err == nil {
			t.Errorf("%x is taken as number %d: %q", message, number, got)
		}
	}
	refused(message, 6)
	refused(message, 8)
	for i := range message {
		refused(message[:i], 7)
		damaged := slices.Clone(message)
		damaged[i]++
		refused(damaged, 7)
	}
	for _, missing := range []int{1, 5} { // in the data, and in the head of a write
		finishMessage(message[:len(message)-missing], 7)
		refused(message[:len(message)-missing], 7)
	}
}

func TestParcelYieldsWhileGuestsWrite(t *testing.T) {
	var paused time.Duration
	p := pacer{load: &job.Load{}, drain: func() error { return nil }, sleep: func(d time.Duration) { paused += d }}
	then := time.Now().Add(-pauseMax) // so the disk seems slow
	for _, want := range []time.Duration{0, 2 * pauseMax} {
		for range 4 {
			if err := p.wrote(stepBytes/2, then); err != nil {
				t.Fatal(err)
			}
		}
		if paused != want {
			t.Errorf("it has paused for %v, want %v", paused, want)
		}
		p.load.GuestWrote(then)
	}
}
