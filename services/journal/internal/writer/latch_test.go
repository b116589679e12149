package writer

import "testing"

func TestLatchTakesAWriteOrCloses(t *testing.T) {
	var l Latch
	for range 1000 {
		l.Reset(true)
		closed := make(chan bool)
		go func() { closed <- l.Close(ErrClosed) }()
		if written := l.pass(true) == nil; written == <-closed {
			t.Fatalf("written and closed are both %v", written)
		}
	}
	l.Reset(true)
	if l.pass(false) != nil || !l.Close(ErrClosed) || l.pass(false) == nil {
		t.Error("a replay must pass an armed latch and leave it armed, but not pass a closed one")
	}
}
