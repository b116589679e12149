package e2e_test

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

	"tidemark/internal/harness/sitetest"
)

// restartsVariable says how often TestGatewayFioThroughRestarts restarts the server.
const restartsVariable = "TIDEMARK_E2E_RESTARTS"

// TestGatewayFioThroughRestarts stops and kills the server in turn, under fio at a gateway of each kind of cache.
func TestGatewayFioThroughRestarts(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	need(t, "fio")
	restarts, err := strconv.Atoi(cmp.Or(os.Getenv(restartsVariable), "6"))
	if err != nil {
		t.Fatalf("%s: %v", restartsVariable, err)
	}
	s := startSite(t, "east")
	var working sync.WaitGroup
	var over atomic.Bool
	defer working.Wait()
	defer over.Store(true)
	for _, cache := range []string{"none", "writeback"} {
		image := guestDirectory + "/" + cache
		s.createImage(image, "4MiB")
		uri, dir := startGateway(t, []string{s.url()}, "--cache", cache).uri(image), t.TempDir()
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
		var m mirrorState
		await(t, waitTimeout, "fio writes", func() (err error) { // each start claims a tag, whose entries count from 1
			m, err = s.mirrorNow(guestDirectory)
			return unless(m.Position.Tag > tag && m.Position.Entry > 50 || t.Failed(), "%+v, %v", m, err)
		})
		if tag = m.Position.Tag; n%2 == 0 {
			s.terminate()
		} else {
			s.kill()
		}
		s.start()
	}
	t.Logf("%d restarts in %s", restarts, seconds(began))
}

// fioPass writes each block and then reads all. The pattern is the pass's own, so that a lost write shows.
func fioPass(t *testing.T, dir, uri string, pass int) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*waitTimeout)
	defer cancel()
	path, _ := toolPath("fio") // it was needed
	args := strings.Fields("--name=verify --ioengine=nbd --rw=randwrite --bs=4k --size=4M --iodepth=8 --rate_iops=,150 --fsync=64 " +
		"--randrepeat=0 --verify=pattern --verify_fatal=1")
	fio := exec.CommandContext(ctx, path, append(args, "--uri="+uri, fmt.Sprintf("--verify_pattern=0x%08x%%o", 1<<28+pass))...)
	fio.Dir = dir // it leaves its state there
	if out, err := fio.CombinedOutput(); err != nil || !contains(string(out), "err= 0") || !contains(string(out), "READ:") {
		t.Errorf("fio, pass %d: %v\n%s", pass, err, out)
	}
}
