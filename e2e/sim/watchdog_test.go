package main

import (
	"os"
	"slices"
	"testing"
	"time"
)

func TestWatchdogBlamesOnlyAPlayerThatHangs(t *testing.T) {
	const second = time.Second
	first := activity{printed: true, cpu: second}
	asleep, starved := activity{cpu: second}, activity{cpu: second, heldUp: true}
	for name, c := range map[string]struct {
		intervals []activity
		want      string
	}{
		"computes":             {[]activity{first, {cpu: 30 * second}, {cpu: 60 * second}}, "the player computes without end"},
		"computes and prints":  {[]activity{first, {cpu: 30 * second, printed: true}, {cpu: 60 * second}}, ""},
		"sleeps":               {[]activity{first, asleep, asleep}, "the player sleeps"},
		"gets no processor":    {[]activity{first, starved, starved, starved}, ""},
		"is held up for good":  {append([]activity{first}, slices.Repeat([]activity{starved}, idleIntervals)...), "the player waits for a processor or inside the kernel"},
		"waits for its reader": {[]activity{first, asleep, first, asleep}, ""},
	} {
		var w watchdog
		for i, a := range c.intervals {
			want := ""
			if i == len(c.intervals)-1 {
				want = c.want
			}
			if got := w.observe(a); got != want {
				t.Errorf("%s, interval %d: got %q, want %q", name, i, got, want)
			}
		}
	}
}

func TestRunningProcessIsNotAsleep(t *testing.T) {
	if !isHeldUp(os.Getpid()) {
		t.Error("no thread of this test is runnable")
	}
}

func TestHungIn(t *testing.T) {
	const dump = `SIGQUIT: quit

goroutine 0 gp=0x1 m=0 mp=0x2 [idle]:
runtime.futex(0x1, 0x80)
	runtime/sys_linux_amd64.s:569 +0x21

goroutine 5 gp=0x7 m=3 mp=0x6 [syscall]:
os/signal.signal_recv()
	runtime/sigqueue.go:152 +0x29

goroutine 7 gp=0x3 m=2 mp=0x4 [running, synctest bubble 1]:
main.(*loop).spin(...)
	main.go:9
main.run({0x1, 0x2})
	main.go:4 +0x1d
created by main.main in goroutine 1
	main.go:2 +0x1a

goroutine 8 gp=0x5 m=nil [sleep]:
time.Sleep(0x1)
	runtime/time.go:363 +0x165
`
	if got, want := hungIn([]byte(dump)), "main.(*loop).spin < main.run"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
