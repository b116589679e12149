package reconnect

import (
	"math"
	"os"
	"testing"
)

func TestOnlyAGuestThatHasNotLeftIsExpected(t *testing.T) {
	const disk, other, unidentified, dead = 1, 2, 0, math.MaxInt32
	guest := os.Getpid()
	var users Users
	for _, step := range []struct {
		name    string
		do      func()
		process int
		want    bool
	}{
		{"a first session", func() {}, guest, false},
		{"a session on another image", func() { users.Begin(other, guest) }, guest, false},
		{"a second connection", func() { users.Begin(disk, guest) }, guest, true},
		{"a restart", users.BreakAll, guest, true},
		{"another process", func() {}, os.Getppid(), false},
		{"a clean close", func() { users.Begin(disk, guest); users.End(disk, guest, true) }, guest, false},
		{"the id of a dead process", func() { users.Begin(disk, dead); users.End(disk, dead, false) }, dead, false},
		{"beside an unidentified client", func() { users.Begin(disk, unidentified) }, unidentified, false},
		{"after its connection broke", func() { users.End(disk, unidentified, false) }, unidentified, true},
		{"after its return", func() { users.Begin(disk, unidentified) }, unidentified, false},
	} {
		step.do()
		if got := users.Expects(disk, step.process); got != step.want {
			t.Errorf("%s: expected is %v, want %v", step.name, got, step.want)
		}
	}
}

func TestOnlyAnOlderProcessMayPredateTheServer(t *testing.T) {
	for process, want := range map[int]bool{0: true, 1: true, os.Getpid(): false} {
		if got := MayPredateServer(process); got != want {
			t.Errorf("process %d: %v", process, got)
		}
	}
}
