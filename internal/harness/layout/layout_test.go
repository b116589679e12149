package layout

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const (
	module    = "tidemark/"
	jetStream = "github.com/nats-io/nats.go/jetstream"
	server    = "github.com/nats-io/nats-server/"
)

// goPackage is what `go list -json` says of a package.
type goPackage struct {
	ImportPath   string
	Doc          string
	GoFiles      []string
	Imports      []string
	TestImports  []string
	XTestImports []string
}

// list returns every package of the module.
func list(t *testing.T) []goPackage {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-e", "-tags=long", "-json=ImportPath,Doc,GoFiles,Imports,TestImports,XTestImports", module+"...")
	var messages bytes.Buffer
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, &messages)
	}
	var all []goPackage
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p goPackage
		err := dec.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("output of go list: %v", err)
		}
		all = append(all, p)
	}
	if len(all) < 10 {
		t.Fatalf("go list found %d packages: is this the module's folder?", len(all))
	}
	return all
}

// layer is a group of packages. A package imports only packages of its own layer or a lower one.
type layer int

const (
	foreign layer = iota
	language
	shared
	service
	program
)

func layerOf(path string) layer {
	rest, ours := strings.CutPrefix(path, module)
	first, _, _ := strings.Cut(rest, "/")
	switch {
	case !ours:
		return foreign
	case first == "events":
		return language
	case first == "internal", first == "docs":
		return shared
	case first == "services":
		return service
	}
	return program
}

// serviceOf returns the service that a package belongs to, "" for none.
func serviceOf(path string) string { return folderIn("services/", path) }

func folderIn(parent, path string) string {
	rest, ok := strings.CutPrefix(path, module+parent)
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return name
}

// areas lists for each folder of internal the others that it imports, besides base.
var areas = map[string][]string{
	// The work of commands.
	"salvage":  {"guest", "transfer", "cluster", "store", "stream"},
	"recovery": {"guest", "admin", "device", "status", "proto"},
	"guest":    {"transfer", "admin", "device", "gateway", "status", "proto", "nbd"},
	"transfer": {"admin", "feature", "gateway", "store", "stream", "proto", "nbd"},
	"admin":    {"daemon", "gateway", "stream", "status", "auth", "proto"},
	// A node.
	"feature": {"host", "cluster", "job", "store", "stream", "status", "proto", "nbd"},
	"host":    {"mirror", "cluster", "job", "store", "stream", "status", "loss", "proto", "nbd"},
	"mirror":  {"store", "stream", "auth", "proto"},
	"cluster": {"stream", "proto"},
	"job":     {"proto"},
	"store":   {"stream", "proto"},
	"stream":  {"auth", "proto"},
	// A guest's host.
	"volume":  {"device", "status", "proto"},
	"device":  {"proto", "nbd"},
	"gateway": {"stream", "freezer", "loss", "auth", "proto", "nbd"},
	// A process.
	"daemon":  {"cluster", "store", "stream", "status", "auth", "proto"},
	"harness": {"host", "cluster", "stream", "proto"},
	// Shared.
	"freezer": {},
	"loss":    {"proto", "nbd"},
	"status":  {"proto"},
	"auth":    {"proto"},
	"proto":   {},
	"nbd":     {},
	"base":    {},
}

// stateImports are the packages whose types and pure functions policy's state uses.
var stateImports = strings.Fields(`cmp crypto/sha256 crypto/subtle errors fmt iter maps net/url path slices strconv strings time
	tidemark/events tidemark/internal/base/fault tidemark/internal/base/quorum tidemark/internal/base/redact
	tidemark/internal/base/wait tidemark/internal/cluster/site tidemark/internal/mirror/peers tidemark/internal/proto/api
	tidemark/internal/auth/grants tidemark/internal/proto/hints tidemark/internal/base/schedule
	tidemark/internal/base/lists tidemark/internal/base/prose`)

// areaOf returns the area of a package in internal, and "" for any other package.
func areaOf(path string) string { return folderIn("internal/", path) }

// featureOf returns the feature that a package belongs to, "" for none.
func featureOf(path string) string { return folderIn("internal/feature/", path) }

// wrong says why a package must not import another; "" if it may.
func wrong(from, to string) string {
	switch {
	case layerOf(from) < layerOf(to):
		return "imports point down: cmd, e2e -> services -> internal -> events"
	case layerOf(from) == language && layerOf(to) != foreign:
		return "events imports nothing of ours"
	case serviceOf(from) != "" && serviceOf(to) != "" && serviceOf(from) != serviceOf(to):
		return "services do not import each other: they meet on the bus"
	case areaOf(from) != "" && !slices.Contains(append([]string{"", "base", areaOf(from)}, areas[areaOf(from)]...), areaOf(to)):
		return "an area imports only those that the table of areas lists for it"
	case featureOf(from) != "" && !slices.Contains([]string{"", "fill", featureOf(from)}, featureOf(to)):
		return "a feature gets what it needs of another in its config"
	case areaOf(to) == "harness" && (serviceOf(from) != "" || from == module+"client"):
		return "the harness is for tests and the demo"
	case serviceOf(from) != "" && slices.Contains([]string{"recovery", "guest", "transfer", "admin"}, areaOf(to)):
		return "that area does the work of commands, which reach a service through requests"
	case from == module+"services/policy/internal/state" && !slices.Contains(stateImports, to):
		return "policy's state and decisions do no I/O: add a package to stateImports only for its pure parts"
	case to == jetStream && from == module+"e2e/harness": // it reads and damages streams as an outside program would
	// The test harness reads the server's own timestamps, which nothing else needs.
	case to == jetStream && !slices.Contains([]string{module + "internal/stream/bus", module + "internal/stream/natsd", module + "internal/harness/sitetest"}, from):
		return "JetStream is reached through internal/stream/bus"
	case to == server+"v2/server/avl" && from == module+"internal/stream/natsd/jsfile": // an encoding in the server's files
	case to == server+"v2/server/ats" && from == module+"e2e/sim/world": // a ticker that simulated servers share
	case strings.HasPrefix(to, server) && from != module+"internal/stream/natsd":
		return "the NATS server is run by internal/stream/natsd"
	}
	return ""
}

func TestImportDirection(t *testing.T) {
	for _, p := range list(t) {
		for _, to := range p.Imports {
			if why := wrong(p.ImportPath, to); why != "" {
				t.Errorf("%s imports %s: %s", p.ImportPath, to, why)
			}
		}
	}
}

// The driver is a program of its own, so that every node and command does without gRPC.
func TestProgramHasNoGRPC(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", module+"cmd/tidemark", module+"client").Output()
	if err != nil || !bytes.Contains(out, []byte(jetStream)) {
		t.Fatalf("go list: %v\n%s", err, out)
	}
	for path := range strings.Lines(string(out)) {
		if strings.HasPrefix(path, "google.golang.org/grpc") || strings.HasPrefix(path, "github.com/container-storage-interface/") {
			t.Errorf("tidemark contains %s", strings.TrimSpace(path))
		}
	}
}

// The simulator builds Tidemark with another runtime. Its command would first have to compile all of it with the usual one.
func TestSimulatorsCommandHasNoSite(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", module+"e2e/sim").Output()
	if err != nil || bytes.Contains(out, []byte(module+"events\n")) {
		t.Errorf("e2e/sim must import only what needs no site (%v):\n%s", err, out)
	}
}

func TestTableOfAreasIsTrue(t *testing.T) {
	used := map[[2]string]bool{}
	for _, p := range list(t) {
		area := areaOf(p.ImportPath)
		if area != "" && areas[area] == nil {
			t.Errorf("the area of %s is not in the table", p.ImportPath)
		}
		for _, to := range p.Imports {
			used[[2]string{area, areaOf(to)}] = true
		}
	}
	for from, imports := range areas {
		for _, to := range imports {
			if !used[[2]string{from, to}] {
				t.Errorf("%s does not import %s: remove that from the table", from, to)
			}
		}
	}
}

// The compiler refuses cycles only between packages. This is what keeps the features out of the host, for example.
func TestAreasHaveNoCycle(t *testing.T) {
	var visit func(path []string, area string)
	visit = func(path []string, area string) {
		if slices.Contains(path, area) {
			t.Fatalf("%s -> %s", strings.Join(path, " -> "), area)
		}
		for _, next := range areas[area] {
			visit(append(path, area), next)
		}
	}
	for area := range areas {
		visit(nil, area)
	}
}

// A test may run a neighbour beside its own service, or a server of its own, but what
// lies below must not know what lies above even there.
func TestImportDirectionOfTests(t *testing.T) {
	for _, p := range list(t) {
		for _, to := range slices.Concat(p.TestImports, p.XTestImports) {
			if layerOf(p.ImportPath) < layerOf(to) {
				t.Errorf("a test of %s imports %s: imports point down", p.ImportPath, to)
			}
		}
	}
}

func TestEveryPackageIsDocumented(t *testing.T) {
	for _, p := range list(t) {
		if p.Doc == "" && len(p.GoFiles) > 0 {
			t.Errorf("%s has no package comment", p.ImportPath)
		}
	}
}

func TestWrongIsNoticed(t *testing.T) {
	for _, c := range []struct {
		from, to string
		bad      bool
	}{
		{"tidemark/services/journal", "tidemark/services/policy", true},
		{"tidemark/services/journal", "tidemark/services/journal/internal/x", false},
		{"tidemark/services/journal", jetStream, true},
		{"tidemark/internal/stream/bus", jetStream, false},
		{"tidemark/internal/stream/bus", "tidemark/services/journal", true},
		{"tidemark/events", "tidemark/internal/base/fault", true},
		{"tidemark/internal/host/repair", "tidemark/internal/feature/scrub", true},
		{"tidemark/internal/feature/backup", "tidemark/internal/feature/scrub", true},
		{"tidemark/internal/gateway", "tidemark/internal/host", true},
		{"tidemark/internal/guest", "tidemark/internal/recovery/plan", true},
		{"tidemark/services/policy", "tidemark/internal/admin", true},
		{"tidemark/internal/store/applier", "tidemark/internal/stream/bus", false},
		{"tidemark/internal/stream/bus", "tidemark/internal/store", true},
		{"tidemark/internal/store/applier", "tidemark/internal/store", false},
		{"tidemark/services/journal", "tidemark/internal/harness/sitetest", true},
		{"tidemark/services/policy/internal/state", "tidemark/internal/stream/bus", true},
		{"tidemark/events", "github.com/vmihailenco/msgpack/v5", false},
		{"tidemark/cmd/tidemark", "tidemark/services/journal", false},
		{"tidemark/services/journal", "tidemark/cmd/tidemark/internal/bench", true},
		{"tidemark/cmd/tidemark", "github.com/nats-io/nats-server/v2/server", true},
	} {
		if got := wrong(c.from, c.to) != ""; got != c.bad {
			t.Errorf("%s imports %s: wrong is %v", c.from, c.to, got)
		}
	}
}
