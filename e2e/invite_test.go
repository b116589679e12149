package e2e_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// invited is the bearer of an access token.
type invited struct {
	invite.Token
	key *keys.Key
	// commands runs commands with nothing but the token's content.
	commands *site
}

func (s *site) invite(t *testing.T, role string, flags ...string) invited {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "token")
	s.must(append([]string{"access", "invite", role, "--out", file}, flags...)...)
	text, err := os.ReadFile(file)
	if info, statErr := os.Stat(file); errors.Join(err, statErr) != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the token's file: %v, %v, %v", info, err, statErr)
	}
	token, err := invite.Parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	in := invited{Token: token, commands: &site{t: t, name: token.Name}}
	_, in.commands.nats, _ = strings.Cut(token.URL(), "://")
	if in.key, err = token.Key(); err != nil {
		t.Fatal(err)
	}
	save := func(name, text string) string {
		if text == "" {
			return ""
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	in.commands.creds, in.commands.ca = save("key.nk", string(token.Seed)), save("ca.pem", token.Authority)
	return in
}

// connect connects to one node, once.
func (in invited) connect(t *testing.T, node *site) (*nats.Conn, error) {
	t.Helper()
	options := append(in.key.Options(), nats.NoReconnect(), nats.IgnoreDiscoveredServers(), nats.Timeout(waitTimeout))
	if in.commands.ca != "" {
		options = append(options, nats.RootCAs(in.commands.ca))
	}
	nc, err := nats.Connect(node.url(), options...)
	t.Cleanup(nc.Close)
	return nc, err
}

// awaitAnswer waits until a node that has started admits or refuses the key, and reports whether it admits it.
func (in invited) awaitAnswer(t *testing.T, node *site) (admitted bool) {
	t.Helper()
	await(t, waitTimeout, node.node()+" knows its users", func() error {
		_, err := in.connect(t, node)
		admitted = err == nil
		return unless(admitted || errors.Is(err, nats.ErrAuthorization), "%v", err)
	})
	return admitted
}

func TestInvitedRolesHaveTheirLimits(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	cert, key := certify(t)
	east := guardedSite(t, "east", cert, key)
	east.createImage("vms/prod/a", "4MiB")
	// The file of --nats-ca has the server's private key too, which must stay out of tokens.
	both := filepath.Join(t.TempDir(), "both.pem")
	certText, certErr := os.ReadFile(cert)
	keyText, keyErr := os.ReadFile(key)
	if err := errors.Join(certErr, keyErr, os.WriteFile(both, slices.Concat(keyText, certText), 0o600)); err != nil {
		t.Fatal(err)
	}
	east.ca = both
	operator := east.invite(t, "operator")
	if operator.Authority != string(certText) {
		t.Errorf("the token's authority is %q", operator.Authority)
	}
	forOperators := []string{
		"access invite gateway", "access list", "access revoke operator-1", "pool create other", "mirror peer create-token vms",
		"mirror demote vms/prod", "mirror promote --force vms/prod", "events", "journal inspect vms/prod",
	}
	for role, c := range map[string]struct{ may, mayNot []string }{
		"gateway": {[]string{"image list vms/prod"}, []string{"image create vms/prod/b --size 1MiB", "client evict vms/prod"}},
		"monitor": {[]string{"status", "image info vms/prod/a"}, []string{"image remove vms/prod/a", "client evict vms/prod"}},
		"driver": {[]string{
			"dir create vms/v1", "image create vms/v1/disk --size 1MiB", "image resize vms/v1/disk --size 2MiB",
			"image meta set vms/v1/disk format begun", "image info vms/v1/disk", "snap create vms/v1/disk@s",
			"snap list vms/v1/disk", "snap remove vms/v1/disk@s", "client list vms/v1", "dir list vms", "image remove vms/v1/disk", "dir remove vms/v1",
		}, []string{"mirror peer list vms", "journal reset vms/prod --no-progress", "snap rollback vms/prod/a@s", "snap unprotect vms/prod/a@s"}},
	} {
		as := operator.commands.invite(t, role).commands
		for _, command := range c.may {
			as.must(strings.Fields(command)...)
		}
		for _, command := range append(c.mayNot, forOperators...) {
			as.refused(exitRefused, "denied", strings.Fields(command)...)
		}
	}
	operator.commands.must("events", "--stream", "POOLS")
	operator.commands.refused(exitRefused, "denied", "access", "revoke", operator.Name)
	listed := query[[]api.AccessKey](operator.commands, "access", "list")
	if len(listed) != 4+8 || listed[3].Key != operator.key.Public() || listed[3].BuiltIn || !listed[4].BuiltIn {
		t.Errorf("the list: %+v", listed)
	}
	east.terminate()
	log, err := os.ReadFile(east.log)
	if err != nil || bytes.Contains(log, []byte(operator.Seed)) {
		t.Errorf("the log has the seed, or: %v", err)
	}
	east.logs = nil // they report the denials
}

func TestInvitedGatewaySurvivesRestartsUntilRevoked(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	cert, key := certify(t)
	east := guardedSite(t, "east", cert, key)
	east.createImage("vms/prod/a", "4MiB")
	hv := east.invite(t, "gateway", "--name", "hv1")
	g := startGateway(t, []string{hv.URL()}, "--creds", hv.commands.creds, "--nats-ca", hv.commands.ca)
	disk := g.dial("vms/prod/a")
	defer hangUp(disk)
	refusedAtGateway := func() bool {
		log, err := os.ReadFile(g.log)
		return err == nil && bytes.Contains(log, []byte("a site refuses the key"))
	}
	read := func() error { return disk.ReadAt(t.Context(), make([]byte, 4096), 0) }
	for _, stop := range []func(){east.terminate, func() { east.kill() }} {
		stop()
		east.start()
		if err := read(); err != nil {
			t.Fatalf("after a restart: %v", err)
		}
	}
	if refusedAtGateway() {
		t.Error("the starting site has refused the gateway")
	}

	east.terminate()
	restore := east.backUp(t)
	east.start()
	if err := read(); err != nil {
		t.Fatal(err)
	}
	east.must("access", "revoke", "hv1")
	await(t, waitTimeout, "the gateway is refused", func() error { return unless(refusedAtGateway(), "%s", g.lastWords()) })
	east.terminate()
	east.start()
	if hv.awaitAnswer(t, east) {
		t.Error("a restart admits the revoked key")
	}

	east.terminate()
	restore()
	east.start()
	await(t, waitTimeout, "the restored key is reported", func() error {
		report := east.must("access", "compare")
		return unless(contains(report, "access revoke hv1"), "%s", report)
	})
}

func TestInvitedKeysWorkAtEveryNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	runCommand(t, nil, "access", "key", secret)
	c := newCluster(t, "east", "--auth", "--cluster-secret-file", secret)
	for _, n := range c.nodes {
		n.creds = filepath.Join(n.data(), "operator.nk")
	}
	c.start(c.nodes...)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	revoked := n1.invite(t, "monitor")
	var connections []*nats.Conn
	for _, n := range c.nodes {
		nc, err := revoked.connect(t, n)
		if err != nil || !slices.Contains(revoked.URLs, n.url()) {
			t.Fatalf("at %s, with %v: %v", n.node(), revoked.URLs, err)
		}
		connections = append(connections, nc)
	}
	n2.must("access", "revoke", revoked.Name)
	for _, nc := range connections {
		await(t, waitTimeout, "the connection is closed", func() error { return unless(nc.IsClosed(), "it is %s", nc.Status()) })
	}

	// A node learns what happened while it was down.
	missed := n1.invite(t, "gateway")
	n3.terminate()
	n1.must("access", "revoke", missed.Name)
	kept := n1.invite(t, "gateway")
	n1.terminate()
	n2.terminate()

	// Without a quorum it cannot know, and refuses no key.
	n3.launchUntil("waiting for other nodes", 1)
	if _, err := kept.connect(t, n3); err == nil || errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("without a quorum: %v", err)
	}
	c.start(n1, n2)
	n3.awaitReady(t)
	for _, n := range c.nodes {
		if !kept.awaitAnswer(t, n) || missed.awaitAnswer(t, n) || revoked.awaitAnswer(t, n) {
			t.Errorf("%s does not admit exactly %s", n.node(), kept.Name)
		}
	}

	// A rescue keeps invitations and revocations.
	for _, n := range c.nodes {
		n.terminate()
	}
	n1.must("cluster", "rescue", "--data", n1.data(), "--yes")
	n1.start()
	if !kept.awaitAnswer(t, n1) || missed.awaitAnswer(t, n1) {
		t.Errorf("the rescued node does not admit exactly %s", kept.Name)
	}
}

// The gate of an external NATS server admits and revokes invited keys.
func TestDeployedSiteAdmitsInvitedKeys(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east := installWithTLS(t, "east")
	trustEachOther(east)
	east.startAll()
	monitor := east.invite(t, "monitor")
	monitor.commands.must("pool", "list")
	nc, err := monitor.connect(t, east.site)
	if err != nil {
		t.Fatal(err)
	}
	east.must("access", "revoke", monitor.Name)
	await(t, waitTimeout, "the connection is closed", func() error { return unless(nc.IsClosed(), "it is %s", nc.Status()) })
	monitor.commands.refused(exitRefused, "denied", "pool", "list")
	east.stopAll()
}
