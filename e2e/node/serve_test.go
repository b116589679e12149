//go:build medium || long

package node_test

import (
	"net/http"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestStopUnderLoad stops a site in order while clients write: everything acknowledged
// is there when it starts again, and it carries on.
func TestStopUnderLoad(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t) // a stop that exceeds them ends with an error
	s := harness.StartSite(t, "east")
	images := []string{"vms/prod/a", "vms/prod/b"}
	for _, image := range images {
		s.CreateImage(image, "16MiB")
	}
	l := harness.NewLoad(t, 16<<20, images...)
	for range 3 {
		w := l.Start(s)
		w.AwaitWrites(200)
		s.Terminate()
		w.Abandon()
		s.Start()
		l.DemandComplete(s)
	}
}

// TestHTTP checks the pages that probes and Prometheus ask for.
func TestHTTP(t *testing.T) {
	t.Parallel()
	s := harness.StartSite(t, "east")
	for path, want := range map[string]string{"/healthz": "", "/readyz": "", "/metrics": "tidemark_"} {
		code, body := harness.Get(t, "http://"+s.HTTP+path)
		if code != http.StatusOK || !strings.Contains(body, want) {
			t.Errorf("GET %s: %d %.300s", path, code, body)
		}
	}
	if code, _ := harness.Get(t, "http://"+s.HTTP+"/../../etc/passwd"); code == http.StatusOK {
		t.Error("GET of a file outside was answered with 200")
	}
}

// TestSecondServe checks that two processes never share a data folder or an address.
func TestSecondServe(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	for name, c := range map[string]struct {
		data, nats, nbd, http string
		says                  string
	}{
		"same folder":      {s.Data(), "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0", "another process"},
		"same NATS port":   {t.TempDir(), s.NATS, "127.0.0.1:0", "127.0.0.1:0", s.NATS},
		"same NBD socket":  {t.TempDir(), "127.0.0.1:0", "unix:" + s.Socket, "127.0.0.1:0", s.Socket},
		"same HTTP port":   {t.TempDir(), "127.0.0.1:0", "127.0.0.1:0", s.HTTP, s.HTTP},
		"folder is a file": {harness.Program, "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0", "data folder"},
	} {
		r := harness.RunCommand(t, nil, "serve", "--data", c.data, "--nats-listen", c.nats, "--nbd", c.nbd, "--http", c.http, "-o", "json")
		lines := strings.Split(strings.TrimSpace(r.Stderr), "\n")
		r.Stderr = lines[len(lines)-1] + "\n" // the others are its log
		if e := r.Problem(t); r.Code == 0 || !strings.Contains(e.Message, c.says) {
			t.Errorf("%s: want a refusal that names %q: %s", name, c.says, r)
		}
	}
	s.Must("pool", "create", "still-there")
}

// TestStrangers checks that nothing listens beyond this host by accident.
func TestStrangers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, flag := range []string{"--nats-listen", "--nbd", "--http"} {
		for _, address := range []string{"0.0.0.0:0", "[::]:0", ":0"} {
			r := harness.RunCommand(t, nil, "serve", "--data", t.TempDir(), flag, address, "-o", "json")
			if e := r.Problem(t); r.Code != 2 || e.Code != "usage" || !strings.Contains(e.Message, "--insecure") {
				t.Errorf("%s %s: want exit code 2 and a word about --insecure: %s", flag, address, r)
			}
		}
	}
}

// TestWrongFlags checks what serve says to flags that cannot be meant.
func TestWrongFlags(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, args := range []string{
		"", "--data", "--data d --services nonsense", "--data d --services ", "--data d --durability maybe",
		"--data d --nats-listen nowhere", "--data d --http 127.0.0.1:99999", "--data d --nbd unix:",
		"--data d --site a/b", "--data d --node *", "--data d --journal-max-bytes 0", "--data d extra",
		"--data d --nats-url http://x", "--data d --nats-url nats://127.0.0.1:1 --nats-listen 127.0.0.1:0",
		"--data d --log-level loud",
	} {
		all := []string{"serve"}
		if args != "" {
			all = append(all, strings.Split(args, " ")...)
		}
		r := harness.RunCommand(t, nil, append(all, "-o", "json")...)
		if e := r.Problem(t); r.Code != 2 || e.Code != "usage" {
			t.Errorf("serve %s: want exit code 2: %s", args, r)
		}
	}
}

// TestRestarts starts a site many times: the ready line comes each time, and a
// site that has data says nothing alarming.
func TestRestarts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/disk", "8MiB")
	for range 3 {
		s.Terminate()
		s.Start()
		s.Must("image", "info", "vms/disk")
	}
	if harness.Contains(harness.TailOf(s.Logs[0]), `"level":"ERROR"`) {
		t.Errorf("an error in the log of a site that was only started and stopped")
	}
}
