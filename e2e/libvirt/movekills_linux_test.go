//go:build medium || long

package libvirt_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
)

// moveStep names the calls of libvirt's protocol with which a move changes something.
func moveStep(call []byte) string {
	return map[uint32]string{
		10: "create", 11: "define", 12: "destroy", 28: "resume", 34: "suspend", 237: "pivot", 264: "save", 345: "copy",
	}[binary.BigEndian.Uint32(call[12:])]
}

// stepThrough runs a command through a proxy of libvirt's socket. The guest writes before each step, unless it is
// paused. The command is killed at the first step for which last is true, which libvirt has not been sent then.
func (g *movingGuest) stepThrough(args []string, last func(step string, send func()) bool) {
	g.t.Helper()
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: g.path("proxy")})
	g.check(err)
	defer listener.Close()
	g.check(listener.SetDeadline(time.Now().Add(harness.WaitTimeout)))
	p := g.launch(g.site, append(args, "--connect", "qemu+unix:///system?socket="+g.path("proxy"))...)
	defer p.Kill()
	command, err := listener.Accept()
	g.check(err)
	defer command.Close()
	daemon, err := net.Dial("unix", g.path("libvirt/libvirt-sock"))
	g.check(err)
	defer daemon.Close()
	go func() { _, _ = io.Copy(command, daemon) }()
	for {
		call := make([]byte, 4)
		if _, err := io.ReadFull(command, call); err != nil {
			g.check(harness.Unless(p.ExitCode(g.t) == 0, "%s", p.LastWords()))
			return
		}
		call = append(call, make([]byte, binary.BigEndian.Uint32(call)-4)...)
		_, err := io.ReadFull(command, call[4:])
		g.check(err)
		send := func() {
			_, err := daemon.Write(call)
			g.check(err)
		}
		if step := moveStep(call); step != "" {
			if g.state() == "running" {
				g.writeNext()
			}
			if last(step, send) {
				p.Kill()
				return
			}
		}
		send()
	}
}

func (g *movingGuest) killLibvirtd() { g.killLibvirtdAnd("") }

// killLibvirtdAnd runs a script while libvirtd is frozen, kills that, and waits for the next one.
func (g *movingGuest) killLibvirtdAnd(script string) {
	g.t.Helper()
	g.shell("pid=$(</run/libvirtd.pid); kill -STOP $pid\n" + script + "\nkill -KILL $pid")
	harness.Await(g.t, harness.WaitTimeout, "libvirtd is back", func() error {
		_, err := g.tryVirsh("domblkinfo", g.domain.name, "--all")
		return err
	})
}

// goOn repeats a killed command, and checks its result.
func (g *movingGuest) goOn(args []string, place string, running bool) {
	g.t.Helper()
	r := g.run(g.site, args...)
	if harness.Contains(r.Stderr, "shut it down when convenient") {
		g.t.Log("libvirt has missed the pivot")
		g.wantEveryWrite()
		g.restart()
		r = g.run(g.site, args...)
	}
	g.check(harness.Unless(r.Code == 0 && !harness.Contains(r.Stderr, "remains"), "%s", r))
	if running {
		g.wantEveryWrite()
	}
	g.restart()
	g.wantDisksIn(place)
	g.check(harness.Unless(len(g.running()) == 1 && !harness.Contains(g.virsh("dumpxml", g.domain.name), "tidemark:move"), "a helper or an intent remains"))
}

// wantNoFalseProtection fails if another host would start the guest although one of its disks is a file.
func (g *movingGuest) wantNoFalseProtection() {
	g.t.Helper()
	if harness.Contains(g.virsh("domblklist", g.domain.name), libvirtImages) {
		r := g.run(g.site, "guest", "start", "vms/"+g.domain.name, "--dry-run")
		g.check(harness.Unless(r.Code != 0, "the guest looks protected: %s", r))
	}
}

// bothMoves calls f for the protection of a new guest, and then for its release.
func bothMoves(h *libvirtHost, s *harness.Site, name string, f func(g *movingGuest, args []string, place string)) {
	g := newMovingGuest(h, s, libvirtDomain{name: name, disks: 2})
	f(g, g.protect(), "vms/"+name)
	f(g, g.release(), libvirtImages)
	g.virsh("destroy", name)
}

func TestLibvirtMoveIsKilledAtRandomSteps(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east, random := harness.StartSite(t, "east"), seeded.Rand(t)
	h := startLibvirtHost(t, "hv1", east)
	for round, victim := range slices.Repeat([]string{"command", "libvirtd", "host"}, 2) {
		bothMoves(h, east, fmt.Sprint("g", round), func(g *movingGuest, args []string, place string) {
			running := round < 3
			if !running {
				g.virsh("destroy", g.domain.name)
			}
			left := random.IntN(28)
			g.stepThrough(args, func(step string, send func()) bool {
				if left--; left >= 0 {
					return false
				}
				t.Logf("%s: killing the %s in %s", args, victim, step)
				send()
				switch victim {
				case "libvirtd":
					g.killLibvirtd()
				case "host":
					g.kill()
					g.boot()
					g.restart()
				}
				return true
			})
			g.wantNoFalseProtection()
			g.goOn(args, place, running)
		})
	}
}

// libvirt does not sync the folder of its definitions, so a power cut can undo their last change.
func TestLibvirtMoveLosesPowerAroundThePivot(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	h := startLibvirtHost(t, "hv1", east)
	for _, after := range []string{"pivot", "resume"} {
		bothMoves(h, east, after, func(g *movingGuest, args []string, place string) {
			file := h.path("libvirt.etc/qemu/" + after + ".xml")
			var previous, durable string
			g.stepThrough(args, func(step string, _ func()) bool {
				if previous == after {
					return true
				}
				if previous = step; step != "resume" {
					durable = harness.TextOf(file)
				}
				return false
			})
			g.kill()
			g.check(os.WriteFile(file, []byte(durable), 0o600))
			g.boot()
			g.restart()
			g.wantNoFalseProtection()
			g.goOn(args, place, true)
		})
	}
}

// libvirtd dies after qemu has pivoted, and before it has written any of its files.
func TestLibvirtMissesAPivot(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	east := harness.StartSite(t, "east")
	bothMoves(startLibvirtHost(t, "hv1", east), east, "web", func(g *movingGuest, args []string, place string) {
		pivoted := false
		g.stepThrough(args, func(step string, _ func()) bool {
			if pivoted {
				return true
			}
			if pivoted = step == "pivot"; pivoted {
				g.shell("tar -cPf before.tar /{etc,run}/libvirt/qemu/web.xml")
			}
			return false
		})
		g.killLibvirtdAnd("tar -xPf before.tar")
		g.check(harness.Unless(!strings.Contains(g.virsh("domblklist", "web"), place), "libvirt knows of the pivot"))
		g.wantRefusal("has missed that vda has moved", args...)
		g.goOn(args, place, true)
	})
}
