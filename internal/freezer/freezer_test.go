package freezer

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

const (
	disk = "vms/db/disk"
	// confirm is the part of a hook that prints all its images.
	confirm = `printf '%s\n' "$@"`
)

// rig is a server whose hooks are scripts. They find the rig's folder in $T.
type rig struct {
	t    *testing.T
	dir  string
	cfg  Config
	stop func()
}

func newRig(t *testing.T) *rig {
	t.Helper()
	t.Parallel()
	dir, err := os.MkdirTemp("", "tm")
	r := &rig{t: t, dir: dir}
	r.must(err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	r.cfg = Config{
		Hooks: r.path("hooks"), State: r.path("state"), Env: []string{"T=" + dir, "PATH=" + dir + ":" + os.Getenv("PATH")},
		Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), Log: slog.New(slog.NewTextHandler(sitetest.NewLog(t, "freezer"), nil)),
	}
	r.must(os.Mkdir(r.cfg.Hooks, 0o700))
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) path(name string) string { return filepath.Join(r.dir, name) }

// write writes a file that can be run. A child that was forked meanwhile would keep it open for writing.
func (r *rig) write(name, text string) {
	r.t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	r.must(os.WriteFile(r.path(name), []byte(text), 0o700))
}

// hook adds a hook that records each of its calls, and then runs one of two commands with the images as arguments.
func (r *rig) hook(name, freeze, thaw string) {
	r.t.Helper()
	r.write("hooks/"+name, "#!/bin/sh\nverb=$1; shift; echo "+name+":$verb >>$T/calls\nif [ $verb = freeze ]; then\n"+freeze+"\nelse\n"+thaw+"\nfi\n")
}

// until returns a command that waits for a file of the rig, or for the rig's end.
func until(file string) string {
	return "while [ -d $T ] && [ ! -e $T/" + file + " ]; do sleep 0.02; done"
}

func (r *rig) start() {
	r.t.Helper()
	s, err := Open(r.cfg)
	r.must(err)
	l, err := net.Listen("unix", r.path("socket"))
	r.must(err)
	r.stop = sitetest.Run(r.t, func(ctx context.Context) error { return s.Serve(ctx, l) })
}

func (r *rig) read(name string) string {
	text, _ := os.ReadFile(r.path(name))
	return strings.Join(strings.Fields(string(text)), " ")
}

func (r *rig) wantCalls(want string) {
	r.t.Helper()
	if got := r.read("calls"); got != want {
		r.t.Errorf("the calls are %q, want %q", got, want)
	}
}

func (r *rig) awaitText(name, text string) {
	r.t.Helper()
	sitetest.Eventually(r.t, name+" has "+text, func() bool { return strings.Contains(r.read(name), text) })
}

// awaitThawed waits until the server has no freeze left.
func (r *rig) awaitThawed() {
	r.t.Helper()
	sitetest.Eventually(r.t, "all is thawed", func() bool {
		left, _ := filepath.Glob(r.path("state/" + folderPrefix + "*"))
		return len(left) == 0
	})
}

// caller is a freeze that has been asked for.
type caller struct {
	rig          *rig
	frozen       chan struct{}
	thaw, vanish func()
	result       chan error
}

func (r *rig) ask(images ...string) *caller {
	ctx, cancel := context.WithTimeout(r.t.Context(), sitetest.WaitTimeout)
	thaw := make(chan struct{})
	c := &caller{r, make(chan struct{}), sync.OnceFunc(func() { close(thaw) }), cancel, make(chan error, 1)}
	go func() { c.result <- At(r.path("socket"), "/srv/data")(ctx, images, func() { close(c.frozen) }, thaw) }()
	return c
}

func (r *rig) freeze(images ...string) *caller {
	r.t.Helper()
	c := r.ask(images...)
	select {
	case <-c.frozen:
	case err := <-c.result:
		r.t.Fatalf("not frozen: %v", err)
	}
	return c
}

// fails demands an error with a text.
func (c *caller) fails(text string) {
	c.rig.t.Helper()
	if err := <-c.result; err == nil || !strings.Contains(err.Error(), text) {
		c.rig.t.Fatalf("the result is %v, want %q", err, text)
	}
}

func (c *caller) holds() {
	c.rig.t.Helper()
	c.thaw()
	c.rig.must(<-c.result)
}

func TestHooksRunInOrderWithNamesAsData(t *testing.T) {
	r := newRig(t)
	const odd = "vms/my db/$(touch pwned); `x` 'é\""
	r.hook("10-database", `printf '%s|' "$@" "$TIDEMARK_FREEZE_SPARE" >$T/arguments; touch mine`, "rm mine")
	r.hook("20-disks.sh", `printf '%s\r\n' noise "$@"`, confirm)
	for _, left := range []string{".hidden", "20-disks.sh~", "20-disks.sh.dpkg-old", "20-disks.sh.rpmnew", "off"} {
		r.hook(left, "false", "false")
	}
	r.must(os.Chmod(r.path("hooks/off"), 0o600))
	r.start()
	c := r.freeze(disk, odd)
	r.wantCalls("10-database:freeze 20-disks.sh:freeze")
	c.holds()
	r.wantCalls("10-database:freeze 20-disks.sh:freeze 20-disks.sh:thaw 10-database:thaw")
	if got, want := r.read("arguments"), disk+"|"+odd+"|/ "+r.cfg.State+" "+r.cfg.Hooks+" /srv/data|"; got != want {
		t.Errorf("the hook got %q, want %q", got, want)
	}
	r.freeze(disk).holds()
	r.awaitThawed()
}

func TestFailedFreezeIsThawed(t *testing.T) {
	for name, c := range map[string]struct{ freeze, text string }{
		"exit":    {"echo no agent >&2; exit 3", "hook b freeze: exit status 3: no agent"},
		"killed":  {"kill -9 $$", "hook b freeze: signal: killed"},
		"verbose": {"yes | head -c 3000000 >&2; echo the cause >&2; exit 1", "y y the cause"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.hook("a", confirm, confirm)
			r.hook("b", c.freeze, "true")
			r.hook("c", "true", "true")
			r.start()
			r.ask(disk).fails(c.text)
			r.awaitThawed()
			// A child that another test has just forked has the freeze's lock for a moment, and so the thaw may be repeated.
			r.wantCalls("a:freeze b:freeze" + strings.Repeat(" b:thaw a:thaw", max(1, strings.Count(r.read("calls"), "a:thaw"))))
		})
	}
}

func TestEachImageNeedsAHookThatConfirms(t *testing.T) {
	r := newRig(t)
	r.hook("a", "echo "+disk, "true")
	r.start()
	r.ask(disk, "vms/db/other").fails("has frozen the user of vms/db/other")
	c := r.freeze(disk)
	c.thaw()
	c.fails("hook a does not confirm that " + disk + " was still frozen")
	r.wantCalls("a:freeze a:thaw a:freeze a:thaw")
}

func TestHangingFreezeIsKilled(t *testing.T) {
	r := newRig(t)
	r.hook("a", "("+until("never")+") & wait", "true")
	r.start()
	c := r.ask(disk)
	r.awaitText("calls", "a:freeze")
	c.thaw()
	c.fails("hook a freeze: it was killed")
	r.awaitThawed() // so its child is gone too
	r.awaitText("calls", "a:freeze a:thaw")
}

func TestFreezeEndsByItself(t *testing.T) {
	r := newRig(t)
	r.cfg.Timeouts.Hold = 500 * time.Millisecond
	r.hook("a", confirm, confirm)
	r.start()
	r.ask(disk).fails("has reached its limit of 500ms")
	if calls := r.read("calls"); calls != "" && !strings.HasSuffix(calls, "a:thaw") { // a busy machine may not get to the hook
		t.Errorf("the calls are %q", calls)
	}
	if to := DefaultTimeouts(); to.Hold+4*to.Order >= 30*time.Second {
		t.Errorf("five hooks are not thawed within 30 s: %+v", to)
	}
}

func TestThawFollowsTheEndOfCallerOrServer(t *testing.T) {
	r := newRig(t)
	r.hook("a", confirm, confirm)
	r.start()
	r.freeze(disk).vanish()
	c := r.freeze(disk) // it waits for that thaw
	r.stop()
	c.fails("the freezer is stopping")
	r.wantCalls("a:freeze a:thaw a:freeze a:thaw")
	r.ask(disk).fails("start tidemark-freezer.socket")
}

// A process that has left the hook's group stands for one that the kernel does not let die.
func TestLateFreezeIsThawedAgain(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(map[bool]string{false: "same server", true: "next server"}[restart], func(t *testing.T) {
			r := newRig(t)
			if _, err := exec.LookPath("setsid"); err != nil {
				tier.Missing(t, "setsid is missing")
			}
			r.hook("a", "setsid sh -c 'echo yes >$T/left; "+until("go")+"; echo frozen >$T/disk; echo yes >$T/returned' & wait", "echo thawed >$T/disk")
			r.start()
			c := r.ask(disk)
			r.awaitText("left", "yes")
			c.thaw()
			c.fails("it was killed")
			r.awaitText("disk", "thawed")
			if restart {
				r.stop()
				r.start()
			}
			r.write("go", "")
			r.awaitThawed()
			if got := r.read("returned") + " " + r.read("disk"); got != "yes thawed" {
				t.Errorf("after the late freeze: %q", got)
			}
		})
	}
}

func TestHookMayLeaveAProcessUntilItsThaw(t *testing.T) {
	r := newRig(t)
	r.hook("a", "("+until("never")+") & "+confirm, confirm)
	r.start()
	r.freeze(disk).holds()
	r.awaitThawed()
	r.wantCalls("a:freeze a:thaw")
}

func TestFailedThawIsRepeated(t *testing.T) {
	r := newRig(t)
	r.cfg.Timeouts.Turn = time.Millisecond
	r.hook("a", confirm, confirm)
	r.hook("b", "true", `[ "$1" != `+disk+" ] || [ -e $T/go ]")
	r.start()
	c := r.freeze(disk)
	c.thaw()
	c.fails("hook b thaw: exit status 1")
	r.awaitText("calls", "b:thaw a:thaw b:thaw b:thaw")
	r.ask(disk).fails("not yet thawed")
	r.freeze("vms/db/other").holds()
	r.stop()
	r.start()
	r.ask(disk).fails("not yet thawed")
	r.write("go", "")
	r.awaitThawed()
}

func TestHangingThawDelaysNoOther(t *testing.T) {
	r := newRig(t)
	r.cfg.Timeouts.Order = time.Millisecond
	r.hook("a", confirm, "touch $T/go; "+confirm)
	r.hook("b", "true", until("go"))
	r.start()
	r.freeze(disk).holds()
}

func TestHangingThawIsKilledUntilItsHookIsRemoved(t *testing.T) {
	r := newRig(t)
	r.cfg.Timeouts.Thaw = 100 * time.Millisecond
	r.hook("a", confirm, until("never"))
	r.start()
	c := r.freeze(disk)
	c.thaw()
	c.fails("deadline exceeded")
	r.must(os.Remove(r.path("hooks/a")))
	r.awaitThawed()
}

func TestBadRequestsAndHooksRunNothing(t *testing.T) {
	r := newRig(t)
	r.hook("a", confirm, confirm)
	r.start()
	r.ask().fails("a request names images")
	for _, name := range []string{"", "--all", "-x/disk", "vms/../disk", "/etc/passwd", "vms//disk", "vms/a\nvms/b", "vms/disk@snap"} {
		r.ask(name).fails("is not the name of an image")
	}
	for _, path := range []string{"hooks/a", "hooks"} {
		r.must(os.Chmod(r.path(path), 0o777))
		r.ask(disk).fails("other users can change " + r.path(path) + ":")
		r.must(os.Chmod(r.path(path), 0o700))
	}
	r.write("hooks/a", "no program")
	r.ask(disk).fails("exec format error")
	r.awaitThawed()
	r.must(os.RemoveAll(r.cfg.Hooks))
	r.ask(disk).fails("list the hooks")
	r.wantCalls("")
	if _, err := Open(r.cfg); fault.CodeOf(err) != fault.Busy {
		t.Errorf("a second server: %v", err)
	}
}

func TestStartDropsAFreezeWithoutHooks(t *testing.T) {
	r := newRig(t)
	r.must(errors.Join(os.Mkdir(r.cfg.State, 0o700), os.Mkdir(r.path("state/"+folderPrefix+"1"), 0o700)))
	r.write("state/"+folderPrefix+"1/"+requestFile, `{"ima`)
	r.start()
	r.awaitThawed()
}

func TestBlockedLogDelaysNoThaw(t *testing.T) {
	r := newRig(t)
	unread, blocked := io.Pipe()
	defer unread.Close()
	r.cfg.Log = slog.New(slog.NewTextHandler(blocked, nil))
	r.hook("a", "echo remark >&2; "+confirm, confirm)
	r.start()
	r.freeze(disk).holds()
}
