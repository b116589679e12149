//go:build medium || long

package node_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/e2e/harness"
	"tidemark/internal/base/memory"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// controlGroup is a new memory control group below that of the test.
type controlGroup struct{ dir, peakFile string }

// newControlGroup makes a group with a limit and without swap, or skips the test. It changes no existing group. The
// processes in it must be started afterwards, so that they have ended when it is removed.
func newControlGroup(t *testing.T, limit int) controlGroup {
	t.Helper()
	skipAt := func(err error) {
		t.Helper()
		if err != nil {
			t.Skipf("NOT TESTED: this machine gives the test no memory control group of its own: %v", err)
		}
	}
	groups, err := os.ReadFile("/proc/self/cgroup")
	skipAt(err)
	var own, limitFile, swapFile, peakFile string
	if v1 := regexp.MustCompile(`(?m)^\d+:memory:(.*)$`).FindSubmatch(groups); v1 != nil {
		own, limitFile, swapFile, peakFile = "memory"+string(v1[1]), "memory.limit_in_bytes", "memory.swappiness", "memory.max_usage_in_bytes"
	} else if v2 := regexp.MustCompile(`(?m)^0::(.*)$`).FindSubmatch(groups); v2 != nil {
		own, limitFile, swapFile, peakFile = string(v2[1]), "memory.max", "memory.swap.max", "memory.peak"
	} else {
		skipAt(os.ErrNotExist)
	}
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup", own), "tidemark-test-")
	skipAt(err)
	t.Cleanup(func() {
		harness.Await(t, harness.WaitTimeout, "the control group is removed", func() error { return os.Remove(dir) })
	})
	skipAt(os.WriteFile(filepath.Join(dir, limitFile), []byte(strconv.Itoa(limit)), 0))
	_ = os.WriteFile(filepath.Join(dir, swapFile), []byte("0"), 0) // a kernel without swap lacks the file
	return controlGroup{dir, peakFile}
}

// prefix returns a command that runs its arguments in the group.
func (g controlGroup) prefix() []string {
	return []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(g.dir, "cgroup.procs")}
}

// report logs the most memory that a process and its group have had. The group's includes the page cache.
func (g controlGroup) report(t *testing.T, p *harness.Process) {
	text, _ := os.ReadFile(filepath.Join(g.dir, g.peakFile)) // older kernels lack it
	peak, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	_, resident := harness.ResidentKiB(t, p)
	t.Logf("%s: at most %d MiB resident, and %d MiB with the page cache", p.Name, resident>>10, peak>>20)
}

func TestTooLittleMemoryIsRefused(t *testing.T) {
	t.Parallel()
	refuses := func(t *testing.T, prefix []string, want string, args ...string) {
		data := filepath.Join(t.TempDir(), "data")
		r := harness.RunProgram(t, prefix[0], nil, append(append(prefix[1:], harness.Program), append(args, "--data", data)...)...)
		if _, err := os.Stat(data); r.Code == 0 || !harness.Contains(r.Stderr, want) || err == nil {
			t.Errorf("the folder: %v; %s", err, r)
		}
	}
	serve := []string{"serve", "--site", "east", "--nats-listen", sitetest.FreeAddress(t), "--http", "", "--nbd", sitetest.FreeAddress(t)}
	gateway := []string{"gateway", "--nats-url", "nats://" + sitetest.FreeAddress(t)}
	t.Run("GOMEMLIMIT", func(t *testing.T) {
		prefix := []string{"env", "GOMEMLIMIT=64MiB"}
		refuses(t, prefix, "GOMEMLIMIT is 64 MiB, but serve needs at least 150 MiB", serve...)
		refuses(t, prefix, "GOMEMLIMIT is 64 MiB, but a gateway needs at least 100 MiB", gateway...)
	})
	t.Run("control group", func(t *testing.T) {
		tier.Long(t)
		prefix := newControlGroup(t, 128<<20).prefix()
		refuses(t, prefix, "MemoryMax) is 128 MiB, but serve needs at least 240 MiB", serve...)
		refuses(t, prefix, "MemoryMax) is 128 MiB, but a gateway needs at least 160 MiB", gateway...)
	})
}

// TestMemoryLimit runs a primary, its replica and a gateway, each under a small limit, with more
// load than fits: the kernel must kill none of them, and no byte may differ. Then the primary recovers from a crash, and
// serves first syncs, under the same limit.
func TestMemoryLimit(t *testing.T) {
	tier.Long(t)
	runWithin(t, 256<<20, memory.GatewayMin, 4)
}

// TestMemoryLimitNumbers is TestMemoryLimit with 256 MiB for each process, and as many directories as TIDEMARK_NUMBERS says:
//
//	TIDEMARK_NUMBERS=8 go test -tags medium -run TestMemoryLimitNumbers -v ./e2e/node
func TestMemoryLimitNumbers(t *testing.T) { runWithin(t, 256<<20, 256<<20, harness.NumbersRounds(t)) }

func runWithin(t *testing.T, serveLimit, gatewayLimit, directories int) {
	if tier.RaceDetector {
		t.Skip("the race detector takes memory of its own")
	}
	const rounds = 2
	followed := directories - 1
	groups := [...]controlGroup{newControlGroup(t, serveLimit), newControlGroup(t, serveLimit), newControlGroup(t, gatewayLimit)}
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	g := harness.NewGateway(t, []string{east.URL()}, "--cache", "writeback")
	east.Within, west.Within, g.Within = groups[0].prefix(), groups[1].prefix(), groups[2].prefix()
	east.Start()
	west.Start()
	g.Start()
	harness.Peers(t, "vms", east, west)
	dir := func(i int) string { return fmt.Sprintf("vms/d%d", i) }
	var images [][]*nbdclient.Conn
	for i := range directories {
		east.CreateImage(dir(i)+"/disk", "64MiB")
		if i < followed {
			west.Must("mirror", "add", dir(i))
			harness.AwaitLevel(t, east, west, dir(i))
		}
		dial := east.Dial
		if i%4 == 3 {
			dial = g.Dial
		}
		images = append(images, nil)
		for range 1 + smallConnections {
			images[i] = append(images[i], dial(dir(i)+"/disk"))
		}
	}
	began := time.Now()
	moved, err := overload(t.Context(), images, rounds)
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, east.LastWords(), g.LastWords())
	}
	t.Logf("%d MiB were written, and as much read, in %s", moved>>20, harness.Seconds(began))
	groups[0].report(t, east.Process)
	groups[2].report(t, g.Process)
	east.Kill()
	east.Start()
	for i := followed; i < directories; i++ {
		west.Must("mirror", "add", dir(i))
	}
	for i := range directories {
		harness.AwaitLevel(t, east, west, dir(i))
		harness.SameContent(t, east, west, dir(i)+"/disk")
	}
	groups[1].report(t, west.Process)
}

const (
	largestRequest = 32 << 20
	// Besides the connection for the largest requests, each image has smallConnections, with smallDepth requests each.
	smallConnections, smallDepth = 8, 4
)

// overload writes and reads back at all connections of all images, until the first connection of each image has done so
// for rounds of the largest requests. It returns how many bytes were written.
func overload(ctx context.Context, images [][]*nbdclient.Conn, rounds int) (int64, error) {
	var written, unfinished atomic.Int64
	unfinished.Store(int64(len(images)))
	group, ctx := errgroup.WithContext(ctx)
	check := func(conn *nbdclient.Conn, at, size, round int) error {
		data, got := harness.Filled(byte(1+round+at>>18), size), make([]byte, size)
		if err := conn.WriteAt(ctx, data, uint64(at), round%16 == 15); err != nil {
			return err
		}
		if err := conn.ReadAt(ctx, got, uint64(at)); err != nil {
			return err
		}
		written.Add(int64(size))
		return harness.Unless(bytes.Equal(got, data), "%d bytes at %d differ from what was written", size, at)
	}
	for _, conns := range images {
		group.Go(func() (err error) {
			defer unfinished.Add(-1)
			for round := 0; round < rounds && err == nil; round++ {
				err = check(conns[0], 0, largestRequest, round)
			}
			return err
		})
		for i := range smallConnections * smallDepth {
			group.Go(func() (err error) {
				for round := 0; unfinished.Load() > 0 && err == nil; round++ {
					err = check(conns[1+i/smallDepth], largestRequest+i<<20, 4<<10<<(i/smallDepth), round) // 4 to 512 KiB
				}
				return err
			})
		}
	}
	err := group.Wait()
	return written.Load(), err
}
