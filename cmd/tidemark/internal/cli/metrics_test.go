//go:build long

package cli

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"tidemark/internal/admin"
	"tidemark/internal/harness/alerting"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

// scrape is what a process exports, by the names of series.
type scrape map[string][]model.LabelSet

// values is a sample, by its name and labels in PromQL's form.
type values map[string]float64

// take reads /metrics of a process into a scrape.
func (s scrape) take(t *testing.T, address string) values {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = answer.Body.Close() }()
	reader := expfmt.NewTextParser(model.UTF8Validation)
	families, err := reader.TextToMetricFamilies(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	all := values{}
	for name, f := range families {
		for _, m := range f.GetMetric() {
			set := model.LabelSet{}
			for _, l := range m.GetLabel() {
				set[model.LabelName(l.GetName())] = model.LabelValue(l.GetValue())
			}
			names := []string{name}
			if f.GetType() == dto.MetricType_HISTOGRAM {
				names = []string{name + "_bucket", name + "_count", name + "_sum"}
			}
			for _, n := range names {
				s[n] = append(s[n], set)
			}
			all[name+set.String()] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return all
}

// checkExpression demands that PromQL understands an expression, and that each of its
// selectors selects something that is exported.
func (s scrape) checkExpression(t *testing.T, where, expression string) {
	t.Helper()
	selectors, err := alerting.Selectors(t.Context(), expression)
	if err != nil {
		t.Errorf("%s: %v", where, err)
	}
	for _, v := range selectors {
		if !s.selects(v) {
			t.Errorf("%s: no exported series matches %v", where, v)
		}
	}
}

func (s scrape) selects(v alerting.Selector) bool {
	name := v.Name
	switch {
	case name == "up", name == "ALERTS": // Prometheus makes them
		return true
	case name == "tidemark_disk_growth_bytes_per_second", name == "tidemark_disk_full_in_seconds": // only while a disk fills
		return true
	case name == "tidemark_condition": // a healthy site exports only the counts
		name = "tidemark_conditions"
	}
	return slices.ContainsFunc(s[name], v.Matches)
}

// What alert rules, the dashboard for Grafana and the handbook name is exported by sites that run,
// with those labels; counters only rise, gauges are what there is, and nothing is left of a
// directory that is gone.
func TestMetricsOfAPair(t *testing.T) {
	takes := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer takes.Close()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("whsec_"+base64.StdEncoding.EncodeToString(make([]byte, 32))+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	repo := filepath.Join(t.TempDir(), "repo.toml")
	mustSucceed(t, os.WriteFile(repo, []byte("url = 'file://"+t.TempDir()+"'\npassword = 'secret'\n"), 0o600))
	cert, key := writeCertificate(t)
	p := &twoSites{
		t:    t,
		east: startServe(t, "--nbd-tls-cert", cert, "--nbd-tls-key", key, "--data", t.TempDir(), "--site", "east", "--node", "e1", "--webhook", takes.URL, "--webhook-secret-file", secret, "--webhook-allow-private", "--backup-repo", "vault="+repo),
		west: startServe(t, "--data", t.TempDir(), "--site", "west", "--node", "w1"),
	}
	p.mirror("vms/prod")
	p.must(p.west, "", "mirror", "set", "vms/prod", "--target-rpo", "5s")
	p.must(p.west, "", "mirror", "verify", "vms/prod")
	p.must(p.east, "", "schedule", "create", "vms/prod", "s", "--cron", "0 0 29 2 *", "--keep-last", "1")
	p.must(p.east, "", "schedule", "run", "vms/prod", "s")
	p.must(p.east, "", "backup", "init", "--repo", "vault")
	p.must(p.east, "", "backup", "create", "vms/prod", "--repo", "vault", "--wait")
	p.must(p.east, "", "mirror", "set", "vms/prod", "--synchronous")
	all := scrape{}
	before, follower := all.take(t, p.east.values["http"]), all.take(t, p.west.values["http"])
	for series, want := range map[string]float64{
		`tidemark_policy_directories{state="mapped"}`:                                                1,
		`tidemark_policy_directories{state="stalled"}`:                                               0,
		`tidemark_policy_pool_directories{pool="vms"}`:                                               1,
		`tidemark_policy_pool_mirrored{pool="vms"}`:                                                  1,
		`tidemark_policy_pool_peers{pool="vms"}`:                                                     1,
		`tidemark_notifier_instances`:                                                                2,
		`tidemark_split_brain{directory="vms/prod", pool="vms", role="master"}`:                      0,
		`tidemark_directory_ready{directory="vms/prod", pool="vms", role="master"}`:                  1,
		`tidemark_directory_state{directory="vms/prod", pool="vms", role="master", state="ready"}`:   1,
		`tidemark_directory_state{directory="vms/prod", pool="vms", role="master", state="failed"}`:  0,
		`tidemark_schedule_snapshots{directory="vms/prod", pool="vms", role="master", schedule="s"}`: 1,
	} {
		if got, there := before[series]; !there || got != want {
			if got, there = before[series+"{}"]; !there || got != want {
				t.Errorf("east: %s is %v (%v), want %v", series, got, there, want)
			}
		}
	}
	if got := follower[`tidemark_target_rpo_seconds{directory="vms/prod", pool="vms", role="slave"}`]; got != 5 {
		t.Errorf("west's target is %v", got)
	}
	for _, size := range []string{"journal_bytes", "history_seconds", "last_applied_timestamp_seconds"} {
		if got := before[`tidemark_`+size+`{directory="vms/prod", pool="vms", role="master"}`]; got <= 0 {
			t.Errorf("east: tidemark_%s is %v", size, got)
		}
	}
	gateway, _ := startGateway(t, "--nats-url", p.east.values["nats"], "--data", t.TempDir(), "--nbd", "127.0.0.1:0", "--http", "127.0.0.1:0")
	guest, err := nbdclient.Dial(t.Context(), "tcp", gateway["nbd"][0], "vms/prod/disk")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = guest.Close(t.Context()) }()
	all.take(t, gateway["http"][0])
	all.takeDrillAndContinuousBackup(t, p)
	t.Run("rules", func(t *testing.T) { checkRules(t, all) })
	t.Run("grafana", func(t *testing.T) { checkGrafana(t, all) })

	p.must(p.east, "", "image", "create", "vms/prod/more", "--size", "1MiB")
	after := all.take(t, p.east.values["http"])
	const logged = `tidemark_journal_logged_entries_total{directory="vms/prod", pool="vms", role="master"}`
	if after[logged] <= before[logged] {
		t.Errorf("entries logged: %v, then %v", before[logged], after[logged])
	}
	for series, was := range before {
		if name, _, _ := strings.Cut(series, "{"); strings.HasSuffix(name, "_total") && after[series] < was {
			t.Errorf("%s fell from %v to %v", series, was, after[series])
		}
	}
	p.must(p.west, "", "mirror", "remove", "vms/prod")
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	deadline := time.Now().Add(testTimeout)
	for gone := false; !gone; <-tick.C {
		gone = true
		for series := range (scrape{}).take(t, p.west.values["http"]) {
			gone = gone && !strings.Contains(series, "vms/prod")
		}
		if time.Now().After(deadline) {
			t.Fatal("a directory that is gone is still exported")
		}
	}
}

// An ended replica never catches up, so a target would keep RPOExceeded firing for as long as the copy is kept.
func TestEndedReplicaExportsNoTarget(t *testing.T) {
	t.Parallel()
	p := &twoSites{
		t:    t,
		east: startServe(t, "--data", t.TempDir(), "--site", "east"),
		west: startServe(t, "--data", t.TempDir(), "--site", "west"),
	}
	p.mirror("vms/prod")
	awaitTarget := func(want float64) {
		t.Helper()
		sitetest.Eventually(t, "west exports the expected target", func() bool {
			got, there := scrape{}.take(t, p.west.values["http"])[`tidemark_target_rpo_seconds{directory="vms/prod", pool="vms", role="slave"}`]
			return there && got == want
		})
	}
	p.must(p.west, "", "mirror", "set", "vms/prod", "--target-rpo", "5s", "--keep-removed", "1h")
	awaitTarget(5)
	p.must(p.east, "", "image", "remove", "vms/prod/disk")
	p.must(p.east, "", "dir", "remove", "vms/prod")
	awaitTarget(0)
}

func deployed(t *testing.T, path ...string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(append([]string{"..", "..", "..", "..", "deploy"}, path...)...))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// takeDrillAndContinuousBackup gives east one of each, and waits for their series.
func (s scrape) takeDrillAndContinuousBackup(t *testing.T, p *twoSites) {
	east := admin.New(admin.Config{URL: p.east.values["nats"]})
	defer east.Close()
	mustSucceed(t, api.DrillEnd.Do(t.Context(), east, api.DrillEndRequest{Plan: "nightly"}))
	p.must(p.east, "", "schedule", "create", "vms/prod", "c", "--cron", "0 0 29 2 *", "--keep-last", "1", "--backup", "vault", "--continuous", "5s")
	sitetest.Eventually(t, "east exports both", func() bool {
		s.take(t, p.east.values["http"])
		return len(s["tidemark_drill_passed"]) > 0 && len(s["tidemark_continuous_backup_age_seconds"]) > 0
	})
}

// checkRules checks every alert rule, that the handbook says what to do about it, and that the handbook names
// exactly the metrics that are exported.
func checkRules(t *testing.T, all scrape) {
	t.Helper()
	var file struct {
		Groups []struct {
			Rules []struct{ Alert, Expr, For string }
		}
	}
	if err := yaml.Unmarshal(deployed(t, "prometheus", "alerts.yml"), &file); err != nil {
		t.Fatal(err)
	}
	handbook := string(deployed(t, "..", "docs", "operate", "monitoring.md")) + string(deployed(t, "..", "docs", "reference", "conditions.md"))
	handbook += string(deployed(t, "..", "docs", "reference", "metrics.md"))
	found := map[string]bool{}
	for _, g := range file.Groups {
		for _, r := range g.Rules {
			found[r.Alert] = true
			all.checkExpression(t, r.Alert, r.Expr)
			if _, err := model.ParseDuration(r.For); r.For != "" && err != nil {
				t.Errorf("%s: %v", r.Alert, err)
			}
			if !strings.Contains(handbook, "`"+r.Alert+"`") {
				t.Errorf("docs/operate/monitoring.md does not say what to do about %s", r.Alert)
			}
		}
	}
	for _, name := range []string{
		"RPOExceeded", "ReplicaStalled", "SplitBrain", "JournalNearlyFull", "VerifyMismatch", "HistoryShrinking", "NodeSilent", "DirectoryStalled", "DeadLetters",
		"CertificateExpires", "ReplicaUnheard", "ReplicaDisconnected", "ReplicaBehind", "ReplicaMissing", "QuorumLost", "CopyFaulty",
	} {
		if !found[name] {
			t.Errorf("there is no rule %s", name)
		}
	}
	for _, m := range regexp.MustCompile("`(tidemark_[a-z_]+)`").FindAllStringSubmatch(handbook, -1) {
		if !all.selects(alerting.Selector{Name: m[1]}) && len(all[m[1]+"_count"]) == 0 {
			t.Errorf("the manual names %s, which is not exported", m[1])
		}
	}
	histogramPart := regexp.MustCompile(`_(bucket|count|sum)$`)
	for name := range all {
		if name = histogramPart.ReplaceAllString(name, ""); strings.HasPrefix(name, "tidemark_") && !strings.Contains(handbook, "`"+name+"`") {
			t.Errorf("docs/reference/metrics.md does not explain %s", name)
		}
	}
}

func checkGrafana(t *testing.T, all scrape) {
	t.Helper()
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(deployed(t, "grafana", "tidemark.json"), &board); err != nil {
		t.Fatal(err)
	}
	if len(board.Panels) < 10 {
		t.Errorf("it has %d panels", len(board.Panels))
	}
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			expression := strings.NewReplacer("$pool", ".*", "$directory", ".*").Replace(target.Expr)
			all.checkExpression(t, p.Title, expression)
		}
	}
}

// writeCertificate writes a certificate that signs itself, and its key.
func writeCertificate(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour), IsCA: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	return write("cert", "CERTIFICATE", der), write("key", "PRIVATE KEY", secret)
}
