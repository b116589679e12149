//go:build medium || long

package gateway_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// restartsVariable says how often TestGatewayFioThroughRestarts restarts the server.
const restartsVariable = "TIDEMARK_E2E_RESTARTS"

// TestGatewayFioThroughRestarts stops and kills the server in turn, under fio at a gateway of each kind of cache.
func TestGatewayFioThroughRestarts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "fio")
	restarts, err := strconv.Atoi(cmp.Or(os.Getenv(restartsVariable), "6"))
	if err != nil {
		t.Fatalf("%s: %v", restartsVariable, err)
	}
	s := harness.StartSite(t, "east")
	var working sync.WaitGroup
	var over atomic.Bool
	defer working.Wait()
	defer over.Store(true)
	for _, cache := range []string{"none", "writeback"} {
		image := harness.GuestDirectory + "/" + cache
		s.CreateImage(image, "4MiB")
		uri, dir := harness.StartGateway(t, []string{s.URL()}, "--cache", cache).URI(image), t.TempDir()
		working.Go(func() {
			pass := 0
			for ; !over.Load() && !t.Failed(); pass++ {
				fioPass(t, dir, uri, pass)
			}
			t.Logf("cache %s: fio has written and verified the image %d times", cache, pass)
		})
	}
	began, tag := time.Now(), uint32(0)
	for n := 0; n < restarts && !t.Failed(); n++ {
		var m harness.MirrorState
		harness.Await(t, harness.WaitTimeout, "fio writes", func() (err error) { // each start claims a tag, whose entries count from 1
			m, err = s.MirrorNow(harness.GuestDirectory)
			return harness.Unless(m.Position.Tag > tag && m.Position.Entry > 50 || t.Failed(), "%+v, %v", m, err)
		})
		if tag = m.Position.Tag; n%2 == 0 {
			s.Terminate()
		} else {
			s.Kill()
		}
		s.Start()
	}
	t.Logf("%d restarts in %s", restarts, harness.Seconds(began))
}

// fioPass writes each block and then reads all. The pattern is the pass's own, so that a lost write shows.
func fioPass(t *testing.T, dir, uri string, pass int) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*harness.WaitTimeout)
	defer cancel()
	path, _ := harness.ToolPath("fio") // it was needed
	args := strings.Fields("--name=verify --ioengine=nbd --rw=randwrite --bs=4k --size=4M --iodepth=8 --rate_iops=,150 --fsync=64 " +
		"--randrepeat=0 --verify=pattern --verify_fatal=1")
	fio := exec.CommandContext(ctx, path, append(args, "--uri="+uri, fmt.Sprintf("--verify_pattern=0x%08x%%o", 1<<28+pass))...)
	fio.Dir = dir // it leaves its state there
	if out, err := fio.CombinedOutput(); err != nil || !harness.Contains(string(out), "err= 0") || !harness.Contains(string(out), "READ:") {
		t.Errorf("fio, pass %d: %v\n%s", pass, err, out)
	}
}
