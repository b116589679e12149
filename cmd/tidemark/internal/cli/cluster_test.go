package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

func TestClusterFlagsAreChecked(t *testing.T) {
	const list = "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"
	const node = "--site east --cluster-listen 127.0.0.1:1 --cluster-join "
	dir := t.TempDir()
	file, short := filepath.Join(dir, "c.yaml"), filepath.Join(dir, "short")
	if err := errors.Join(os.WriteFile(file, []byte("data: d\n"), 0o600), os.WriteFile(short, []byte("word"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for flags, want := range map[string]string{
		node + list:                                           "",
		node + list + " --durability quorum":                  "",
		node + list + " --durability sync":                    "",
		node + list + " --durability relaxed":                 "leave it out",
		node + list + ",":                                     "is no node's address",
		node + list + ",0.0.0.0:4":                            "is no node's address",
		node + list + ",localhost:2":                          "twice",
		node + list + ",192.0.2.1:4":                          "--cluster-secret-file",
		node + list + ",192.0.2.1:4 --insecure":               "",
		node + list + " --auth":                               "--cluster-secret-file",
		node + list + " --cluster-secret-file " + short:       "at least 32 bytes",
		node + list + " --nats-url nats://127.0.0.1:4":        "give one of them",
		node + list + " --cluster-listen 127.0.0.1:0":         "a port that the other nodes know",
		node + list + " --zone a/b":                           "--zone",
		node + "127.0.0.1:1,127.0.0.1:2":                      "",
		node + "127.0.0.1:1":                                  "at least 3",
		"--cluster-listen 127.0.0.1:1 --cluster-join " + list: "needs --site",
		"--cluster-listen 127.0.0.1:1":                        "needs --cluster-join",
		"--cluster-join " + list:                              "needs --cluster-listen",
		"--cluster-secret-file " + short:                      "would be ignored",
	} {
		code, _, messages := tidemark(t, "", append([]string{"config", "check", file}, strings.Fields(flags)...)...)
		if (code == 0) != (want == "") || !strings.Contains(messages, want) {
			t.Errorf("%s: %d %s", flags, code, messages)
		}
	}
}

func TestQuorumAtAnOutsideCluster(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	routes := newNodeFolders(t, 3).routes
	var urls, monitors []string
	for i, route := range routes {
		opts := &server.Options{}
		err := opts.ProcessConfigString(fmt.Sprintf(`server_name: s%d, listen: "127.0.0.1:-1", http: "127.0.0.1:-1", max_payload: 2MB
			jetstream { store_dir: %q, sync_interval: always }
			cluster { name: theirs, listen: %q, routes: ["nats://%s"] }`, i, t.TempDir(), route, strings.Join(routes, `", "nats://`)))
		if err != nil {
			t.Fatal(err)
		}
		opts.NoSigs, opts.NoLog = true, true
		s, err := server.NewServer(opts)
		if err != nil {
			t.Fatal(err)
		}
		s.Start()
		t.Cleanup(func() {
			s.Shutdown()
			s.WaitForShutdown()
		})
		urls, monitors = append(urls, s.ClientURL()), append(monitors, "http://"+s.MonitorAddr().String())
	}
	at := func(args ...string) []string {
		return append(args, "--data", t.TempDir(), "--nats-url", strings.Join(urls, ","), "--services", "notifier")
	}
	f := &nodeFolders{t: t}
	f.refused(launchServe(t, at("--durability", "quorum", "--nats-monitor", monitors[0])...), "names 1 of the 3")
	startServe(t, at("--durability", "quorum", "--nats-monitor", strings.Join(monitors, ","))...)
	f.refused(launchServe(t, at("--durability", "relaxed")...), "leave it out")
	f.refused(launchServe(t, at("--durability", "sync", "--nats-monitor", monitors[0])...), "names 1 of the 3")
}

// nodeFolders starts the nodes of one cluster, each from a configuration file.
type nodeFolders struct {
	t      *testing.T
	dir    string
	routes []string
}

func newNodeFolders(t *testing.T, nodes int) *nodeFolders {
	t.Helper()
	f := &nodeFolders{t: t, dir: t.TempDir()}
	for range nodes {
		f.routes = append(f.routes, sitetest.FreeAddress(t))
	}
	if code, _, messages := tidemark(t, "", "access", "key", filepath.Join(f.dir, "secret"), filepath.Join(f.dir, "other")); code != 0 {
		t.Fatal(messages)
	}
	return f
}

func (f *nodeFolders) data(n int) string { return filepath.Join(f.dir, fmt.Sprint("n", n)) }

func (f *nodeFolders) launch(n int, args ...string) *serving {
	text := fmt.Sprintf("data: n%d\nnode: n%[1]d\nsite: east\nservices: [notifier]\ncluster-secret-file: secret\ncluster-listen: %s\ncluster-join: [%q, %q, %q]\n",
		n, f.routes[n-1], f.routes[0], f.routes[1], f.routes[2])
	if err := os.WriteFile(f.data(n)+".yaml", []byte(text), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return launchServe(f.t, append([]string{"--config", f.data(n) + ".yaml"}, args...)...)
}

func (f *nodeFolders) refused(s *serving, want string) {
	f.t.Helper()
	if code := s.wait(f.t); code == 0 || !strings.Contains(s.log.String(), want) {
		f.t.Errorf("not refused with %q: %d %s", want, code, s.log)
	}
}

// natsOf waits until a node is ready, and returns the URL of its server.
func (f *nodeFolders) natsOf(s *serving) string {
	f.t.Helper()
	sitetest.Eventually(f.t, "the node is ready", func() bool { return len(s.ready) > 0 })
	_, rest, ok := strings.Cut(<-s.ready, " nats=")
	if !ok {
		f.t.Fatal(s.log)
	}
	return strings.Fields(rest)[0]
}

// answerRetire stands in for the policy service of a site whose nodes hold no directories.
func answerRetire(t *testing.T, url string) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	b, err := bus.Connect(bus.Config{URL: url, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	stop, err := rpc.Serve(t.Context(), b.Conn(), log, api.NodeRetire.Handle(func(_ context.Context, r api.Retirement) (api.Retiring, error) {
		return api.Retiring{Node: r.Node, Warning: "few are left"}, nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
}

func TestNodesJoinAndLeave(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	f := newNodeFolders(t, 5)
	waits := func(s *serving) *serving {
		sitetest.Eventually(t, "it says whom it waits for", func() bool { return strings.Contains(s.log.String(), f.routes[2]+" does not answer") })
		return s
	}
	n1, n2 := waits(f.launch(1)), waits(f.launch(2))
	f.refused(f.launch(3, "--site", "west"), `is of site "east"`)
	f.refused(f.launch(3, "--node", "n2"), `is called "n2" too`)
	f.refused(f.launch(3, "--cluster-secret-file", filepath.Join(f.dir, "other")), "has another secret")
	if n1.stop(t) != 0 {
		t.Errorf("stopped while it waits: %s", n1.log)
	}
	f.refused(f.launch(1, "--node", "renamed"), "keeps its name")
	f.refused(launchServe(t, "--data", f.data(1)), "cannot be used alone")
	n1 = waits(f.launch(1))
	n3 := f.launch(3)
	url := f.natsOf(n1)
	urls := f.natsOf(n2) + "," + url + "," + f.natsOf(n3)
	answerRetire(t, url)
	f.refused(launchServe(t, "--data", t.TempDir(), "--nats-url", url, "--durability", "relaxed"), "leave it out")
	if code, _, messages := tidemark(t, "", "cluster", "remove", "n2", "--nats-url", urls); code == 0 || !strings.Contains(messages, "first start another") {
		t.Errorf("one of three: %d %s", code, messages)
	}
	replace := func(old string, by int, left ...string) {
		f.natsOf(f.launch(by))
		for range 2 { // it can be repeated
			if code, _, messages := tidemark(t, "", "cluster", "remove", old, "--nats-url", urls); code != 0 || !strings.Contains(messages, "warning: few are left") {
				t.Fatalf("remove %s: %d %s", old, code, messages)
			}
		}
		var all api.Servers
		_, out, _ := tidemark(t, "", "cluster", "nodes", "-o", "json", "--nats-url", url)
		err := json.Unmarshal([]byte(out), &all)
		if err != nil || !slices.EqualFunc(all.Servers, left, func(s api.Server, node string) bool {
			return s.Node == node && s.Online && s.Streams > 0 && s.Streams == all.Servers[0].Streams
		}) {
			t.Fatalf("without %s: %s", old, out)
		}
		ours, _ := os.ReadFile(filepath.Join(f.data(1), "site.nk"))
		if theirs, err := os.ReadFile(filepath.Join(f.data(by), "site.nk")); err != nil || string(ours) != string(theirs) {
			t.Errorf("node %d has another site key: %v", by, err)
		}
	}
	replace("n2", 4, "n1", "n3", "n4")
	if code := n2.wait(t); code != 0 {
		t.Errorf("a node that is removed ends with %d: %s", code, n2.log)
	}
	f.refused(f.launch(2), "was removed")
	n3.stop(t)
	replace("n3", 5, "n1", "n4", "n5")
	f.refused(f.launch(3), "was removed")
}

// A node that is busy copying streams can miss a roll call, and then counts as down for one step.
func TestRemovalOutlastsAMissedRollCall(t *testing.T) {
	t.Parallel()
	site := sitetest.Start(t, "east")
	var steps atomic.Int32
	stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), slog.New(slog.DiscardHandler), api.ServerRemove.Handle(func(context.Context, api.ServerRemoval) (api.Removing, error) {
		if steps.Add(1)%2 == 1 {
			return api.Removing{}, fault.New(fault.Busy, "too few nodes run")
		}
		return api.Removing{Done: true}, nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	r := &nodeRemoval{cli: &cli{timeout: sitetest.WaitTimeout}, site: admin.New(admin.Config{URL: site.Server.URL()}), node: "n2"}
	defer r.site.Close()
	if err := r.check(t.Context()); err != nil {
		t.Errorf("the check: %v", err)
	}
	if err := r.removeServer(t.Context()); err != nil {
		t.Errorf("the removal: %v", err)
	}
}

// A node whose streams are gone does not know the other nodes.
func TestRescuePlanWithoutKnownNodes(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	rows := term.NewTable(&out, 0)
	rescueRows(rows, &streamrepair.Rescue{Site: "east", Node: "n1"})
	if err := rows.Flush(); err != nil || !strings.Contains(out.String(), "Removed for good: all other nodes") {
		t.Errorf("%v\n%s", err, &out)
	}
}

func TestRescuePlanWithAnUnreadableJournal(t *testing.T) {
	t.Parallel()
	for want, d := range map[string]streamrepair.RescuedDirectory{
		"none known": {}, "UNREADABLE": {Unreadable: true}, "MISSING": {Unreadable: true, Missing: true},
	} {
		var out strings.Builder
		rows := term.NewTable(&out, 0)
		rescueRows(rows, &streamrepair.Rescue{Directories: []streamrepair.RescuedDirectory{d}})
		if err := rows.Flush(); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("want %s: %v\n%s", want, err, &out)
		}
	}
}
