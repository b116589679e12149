package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/deploy"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest"
)

// DeployFolder is where the files lie that an operator installs.
const DeployFolder = "../../deploy"

// Services are those that have a unit each.
var Services = []string{"policy", "notifier", "journal", "replayer"}

// Installation is a site as docs/guides/own-nats.md installs it: a NATS server by the configuration
// there, and each service by its unit. Only folders, addresses and keys differ.
type Installation struct {
	*Site
	Etc     string // what /etc/tidemark is
	Monitor string // HOST:PORT of the NATS server's monitoring
	// Primaries and replicas are the sockets of journal and replayer: site.socket is the one of
	// the role in which the site is looked at.
	Primaries, Replicas string
	Server              *Process
	Gate                *Process // lets peers in
	Parts               map[string]*Process
	Settings            map[string]string // variables of the environment files that a test has changed
}

// NATSServer returns the path of the NATS server, of the version in go.mod.
var NATSServer = sync.OnceValues(func() (string, error) {
	path := filepath.Join(filepath.Dir(Program), "nats-server")
	out, err := exec.Command("go", "build", "-o", path, "github.com/nats-io/nats-server/v2").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build the NATS server: %w: %s", err, out)
	}
	return path, nil
})

// Install puts a site's files in place.
func Install(t *testing.T, name string) *Installation {
	t.Helper()
	i := &Installation{Site: NewSite(t, name), Monitor: sitetest.FreeAddress(t), Parts: map[string]*Process{}}
	i.Etc, i.Primaries, i.Replicas = filepath.Join(i.Dir, "etc"), i.Socket, i.Socket+"-ro"
	if err := os.CopyFS(filepath.Join(i.Etc, "nats"), os.DirFS(filepath.Join(DeployFolder, "nats"))); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(i.Etc, "keys"), 0o700); err != nil {
		t.Fatal(err)
	}
	i.Creds = i.Seed("operator")
	arguments := []string{"access", "key"}
	for _, user := range append([]string{"operator", "monitor", "gate"}, Services...) {
		arguments = append(arguments, i.Seed(user))
	}
	i.Write("nats/users.txt", RunCommand(t, nil, arguments...).Stdout)
	i.RenderUsers()
	return i
}

func (i *Installation) Seed(user string) string {
	return filepath.Join(i.Etc, "keys", user+".seed")
}

func (i *Installation) Write(name, text string) {
	i.T.Helper()
	if err := os.WriteFile(filepath.Join(i.Etc, name), []byte(text), 0o600); err != nil {
		i.T.Fatal(err)
	}
}

func (i *Installation) RenderUsers() {
	i.T.Helper()
	r := RunCommand(i.T, nil, "access", "users", "--site", i.Name, filepath.Join(i.Etc, "nats/users.txt"))
	if r.Code != 0 {
		i.T.Fatal(r)
	}
	i.Write("nats/users.conf", r.Stdout)
}

// Key returns the key of one of the site's users.
func (i *Installation) Key(user string) *keys.Key {
	i.T.Helper()
	key, err := keys.Load(i.Seed(user))
	if err != nil {
		i.T.Fatal(err)
	}
	return key
}

// Unit returns what a unit runs here: its command, and its environment.
func (i *Installation) Unit(name string) (command, environment []string) {
	i.T.Helper()
	u, err := deploy.ReadUnit(filepath.Join(DeployFolder, "systemd"), name)
	if err != nil {
		i.T.Fatal(err)
	}
	variables := i.variables()
	words, err := u.Command(map[string]string{"d": i.credentials(u)}, variables)
	if err != nil {
		i.T.Fatal(err)
	}
	program, err := NATSServer()
	if err != nil {
		i.T.Fatal(err)
	}
	moved := strings.NewReplacer(
		"/usr/local/bin/tidemark", Program, "/usr/local/bin/nats-server", program,
		"/etc/tidemark/", i.Etc+"/", "/var/lib/", i.Dir+"/", "/run/tidemark-nats/", i.Dir+"/run-",
	)
	for at := range words {
		words[at] = moved.Replace(words[at])
		if at > 0 && (words[at-1] == "--http" || words[at-1] == "--nbd") {
			words[at] = i.address(name, words[at-1])
		}
	}
	for key, value := range variables {
		environment = append(environment, key+"="+moved.Replace(value))
	}
	return words, environment
}

// address stands for one that a unit names: those are taken on a machine with several sites.
func (i *Installation) address(unit, flag string) string {
	switch {
	case flag == "--http":
		return sitetest.FreeAddress(i.T)
	case strings.Contains(unit, "replayer"):
		return "unix:" + i.Replicas
	}
	return "unix:" + i.Primaries
}

// variables are those of the environment files.
func (i *Installation) variables() map[string]string {
	i.T.Helper()
	all := map[string]string{}
	for _, file := range []string{"systemd/tidemark.env", "nats/nats-server.env"} {
		some, err := deploy.ReadEnvironment(filepath.Join(DeployFolder, file))
		if err != nil {
			i.T.Fatal(err)
		}
		for name, value := range some {
			all[name] = value
		}
	}
	changed := map[string]string{
		"TIDEMARK_SITE": i.Name, "TIDEMARK_NODE": i.Name + "-1", "TIDEMARK_NATS_URL": i.URL(),
		"TIDEMARK_NATS_MONITOR_URL": "http://" + i.Monitor,
		"TIDEMARK_NATS_CA":          i.CA, "TIDEMARK_NATS_CERT": i.certificate(), "TIDEMARK_NATS_KEY": i.certificate(),
		"TIDEMARK_NATS_NAME": i.Name + "-nats", "TIDEMARK_NATS_LISTEN": i.NATS, "TIDEMARK_NATS_MONITOR": i.Monitor,
	}
	maps.Copy(changed, i.Settings)
	for name, value := range changed {
		if _, known := all[name]; !known {
			i.T.Fatalf("no environment file in %s has %s", DeployFolder, name)
		}
		all[name] = value
	}
	return all
}

// credentials makes the folder that %d stands for.
func (i *Installation) credentials(u deploy.Unit) string {
	i.T.Helper()
	dir := filepath.Join(i.Dir, "credentials", u.Name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		i.T.Fatal(err)
	}
	for _, c := range u.All("Service", "LoadCredential") {
		name, file, _ := strings.Cut(c, ":")
		text, err := os.ReadFile(strings.Replace(file, "/etc/tidemark", i.Etc, 1))
		if err != nil {
			i.T.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o400); err != nil {
			i.T.Fatal(err)
		}
	}
	return dir
}

// RunUnit starts what a unit runs.
func (i *Installation) RunUnit(name string) *Process {
	i.T.Helper()
	command, environment := i.Unit(name)
	part := strings.TrimSuffix(name, ".service")
	log := filepath.Join(i.Dir, part+".log")
	if !slices.Contains(i.Logs, log) {
		i.Logs = append(i.Logs, log)
	}
	return StartProcess(i.T, i.Name+"/"+part, log, append(append([]string{"env"}, environment...), command...)...)
}

// InstallWithTLS is install with a NATS server that speaks TLS, as between hosts.
func InstallWithTLS(t *testing.T, name string) *Installation {
	t.Helper()
	i := Install(t, name)
	text, err := os.ReadFile(filepath.Join(i.Etc, "nats/listen-tls.conf"))
	if err != nil {
		t.Fatal(err)
	}
	i.Write("nats/listen.conf", string(text))
	writeCertificate(t, i.certificate())
	return i
}

// certificate is the file of the NATS server's certificate and key.
func (i *Installation) certificate() string { return filepath.Join(i.Etc, "nats/server.pem") }

// TrustEachOther makes the sites, and the commands that are run there, trust all their certificates.
func TrustEachOther(all ...*Installation) {
	var certificates []byte
	for _, i := range all {
		text, err := os.ReadFile(i.certificate())
		if err != nil {
			i.T.Fatal(err)
		}
		certificates = append(certificates, text...)
	}
	for _, i := range all {
		i.CA = filepath.Join(i.Etc, "ca.pem")
		i.Write("ca.pem", string(certificates))
	}
}

// Trust is how a connection by hand trusts the server.
func (i *Installation) Trust() []nats.Option {
	if i.CA == "" {
		return nil
	}
	return []nats.Option{nats.RootCAs(i.CA)}
}

// writeCertificate makes a certificate for this host that is signed by itself.
func writeCertificate(t *testing.T, file string) {
	t.Helper()
	WriteCertificateFor(t, file, time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour))
}

// WriteCertificateFor is writeCertificate with a period of validity.
func WriteCertificateFor(t *testing.T, file string, from, until time.Time) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: filepath.Base(filepath.Dir(filepath.Dir(filepath.Dir(file))))},
		NotBefore: from, NotAfter: until,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// StartNATS runs the NATS server and waits until it is healthy.
func (i *Installation) StartNATS() {
	i.T.Helper()
	i.Server = i.RunUnit("tidemark-nats.service")
	Await(i.T, WaitTimeout, "the NATS server of "+i.Name, func() error {
		response, err := http.Get("http://" + i.Monitor + "/healthz")
		if err != nil {
			return err
		}
		_ = response.Body.Close() // only its status counts
		return Unless(response.StatusCode == http.StatusOK, "it answers %s", response.Status)
	})
}

// StartAll runs the whole site.
func (i *Installation) StartAll() {
	i.T.Helper()
	i.StartNATS()
	i.StartServices()
}

// StartServices runs all but the NATS server.
func (i *Installation) StartServices() {
	i.T.Helper()
	i.Gate = i.RunUnit("tidemark-gate.service")
	for _, service := range Services {
		i.Parts[service] = i.RunUnit("tidemark-" + service + ".service")
	}
	for _, p := range i.Parts {
		p.AwaitReady(i.T)
	}
}

// KillAll ends the whole site as a power cut would, but for its disk.
func (i *Installation) KillAll() {
	for _, p := range i.Parts {
		p.Kill()
	}
	i.Gate.Kill()
	i.Server.Kill()
}

// StopAll stops the whole site in order.
func (i *Installation) StopAll() {
	i.T.Helper()
	for _, service := range []string{"replayer", "journal", "notifier", "policy"} {
		if code := i.Parts[service].Stop(i.T); code != 0 {
			i.T.Errorf("%s/%s ended with exit code %d\n%s", i.Name, service, code, i.Parts[service].LastWords())
		}
	}
	if code := i.Gate.Stop(i.T); code != 0 {
		i.T.Errorf("the gate of %s ended with exit code %d\n%s", i.Name, code, i.Gate.LastWords())
	}
	if code := i.Server.Stop(i.T); code != 0 {
		i.T.Errorf("the NATS server of %s ended with exit code %d\n%s", i.Name, code, i.Server.LastWords())
	}
}

// Visitor is a hand-made connection of a user, such as a thief of the user's seed could make.
type Visitor struct {
	T       *testing.T
	Nc      *nats.Conn
	Refused chan string
}

func (i *Installation) Visit(t *testing.T, key *keys.Key) *Visitor {
	t.Helper()
	v := &Visitor{T: t, Refused: make(chan string, 64)}
	var err error
	v.Nc, err = nats.Connect(i.URL(), slices.Concat(key.Options(), i.Trust(), []nats.Option{nats.NoReconnect(), nats.ErrorHandler(
		func(_ *nats.Conn, _ *nats.Subscription, err error) { v.Refused <- err.Error() })})...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(v.Nc.Close)
	return v
}
