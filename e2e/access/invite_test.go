//go:build medium || long

package access_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// awaitAnswer waits until a node that has started admits or refuses the key, and reports whether it admits it.
func awaitAnswer(t *testing.T, in harness.Invited, node *harness.Site) (admitted bool) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, node.Node()+" knows its users", func() error {
		_, err := in.Connect(t, node)
		admitted = err == nil
		return harness.Unless(admitted || errors.Is(err, nats.ErrAuthorization), "%v", err)
	})
	return admitted
}

func TestInvitedRolesHaveTheirLimits(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cert, key := harness.Certify(t)
	east := harness.GuardedSite(t, "east", cert, key)
	east.CreateImage("vms/prod/a", "4MiB")
	// The file of --nats-ca has the server's private key too, which must stay out of tokens.
	both := filepath.Join(t.TempDir(), "both.pem")
	certText, certErr := os.ReadFile(cert)
	keyText, keyErr := os.ReadFile(key)
	if err := errors.Join(certErr, keyErr, os.WriteFile(both, slices.Concat(keyText, certText), 0o600)); err != nil {
		t.Fatal(err)
	}
	east.CA = both
	operator := east.Invite(t, "operator")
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
		as := operator.Commands.Invite(t, role).Commands
		for _, command := range c.may {
			as.Must(strings.Fields(command)...)
		}
		for _, command := range append(c.mayNot, forOperators...) {
			as.Refused(harness.ExitRefused, "denied", strings.Fields(command)...)
		}
	}
	operator.Commands.Must("events", "--stream", "POOLS")
	operator.Commands.Refused(harness.ExitRefused, "denied", "access", "revoke", operator.Name)
	listed := harness.Query[[]api.AccessKey](operator.Commands, "access", "list")
	if len(listed) != 4+8 || listed[3].Key != operator.Key.Public() || listed[3].BuiltIn || !listed[4].BuiltIn {
		t.Errorf("the list: %+v", listed)
	}
	east.Terminate()
	log, err := os.ReadFile(east.Log)
	if err != nil || bytes.Contains(log, []byte(operator.Seed)) {
		t.Errorf("the log has the seed, or: %v", err)
	}
	east.Logs = nil // they report the denials
}

func TestInvitedGatewaySurvivesRestartsUntilRevoked(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cert, key := harness.Certify(t)
	east := harness.GuardedSite(t, "east", cert, key)
	east.CreateImage("vms/prod/a", "4MiB")
	hv := east.Invite(t, "gateway", "--name", "hv1")
	g := harness.StartGateway(t, []string{hv.URL()}, "--creds", hv.Commands.Creds, "--nats-ca", hv.Commands.CA)
	disk := g.Dial("vms/prod/a")
	defer harness.HangUp(disk)
	refusedAtGateway := func() bool {
		log, err := os.ReadFile(g.Log)
		return err == nil && bytes.Contains(log, []byte("a site refuses the key"))
	}
	read := func() error { return disk.ReadAt(t.Context(), make([]byte, 4096), 0) }
	for _, stop := range []func(){east.Terminate, func() { east.Kill() }} {
		stop()
		east.Start()
		if err := read(); err != nil {
			t.Fatalf("after a restart: %v", err)
		}
	}
	if refusedAtGateway() {
		t.Error("the starting site has refused the gateway")
	}

	east.Terminate()
	restore := east.BackUp(t)
	east.Start()
	if err := read(); err != nil {
		t.Fatal(err)
	}
	east.Must("access", "revoke", "hv1")
	harness.Await(t, harness.WaitTimeout, "the gateway is refused", func() error { return harness.Unless(refusedAtGateway(), "%s", g.LastWords()) })
	east.Terminate()
	east.Start()
	if awaitAnswer(t, hv, east) {
		t.Error("a restart admits the revoked key")
	}

	east.Terminate()
	restore()
	east.Start()
	harness.Await(t, harness.WaitTimeout, "the restored key is reported", func() error {
		report := east.Must("access", "compare")
		return harness.Unless(harness.Contains(report, "access revoke hv1"), "%s", report)
	})
}

func TestInvitedKeysWorkAtEveryNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	harness.RunCommand(t, nil, "access", "key", secret)
	c := harness.NewCluster(t, "east", "--auth", "--cluster-secret-file", secret)
	for _, n := range c.Nodes {
		n.Creds = filepath.Join(n.Data(), "operator.nk")
	}
	c.Start(c.Nodes...)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	revoked := n1.Invite(t, "monitor")
	var connections []*nats.Conn
	for _, n := range c.Nodes {
		nc, err := revoked.Connect(t, n)
		if err != nil || !slices.Contains(revoked.URLs, n.URL()) {
			t.Fatalf("at %s, with %v: %v", n.Node(), revoked.URLs, err)
		}
		connections = append(connections, nc)
	}
	n2.Must("access", "revoke", revoked.Name)
	for _, nc := range connections {
		harness.Await(t, harness.WaitTimeout, "the connection is closed", func() error { return harness.Unless(nc.IsClosed(), "it is %s", nc.Status()) })
	}

	// A node learns what happened while it was down.
	missed := n1.Invite(t, "gateway")
	n3.Terminate()
	n1.Must("access", "revoke", missed.Name)
	kept := n1.Invite(t, "gateway")
	n1.Terminate()
	n2.Terminate()

	// Without a quorum it cannot know, and refuses no key.
	n3.LaunchUntil("waiting for other nodes", 1)
	if _, err := kept.Connect(t, n3); err == nil || errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("without a quorum: %v", err)
	}
	c.Start(n1, n2)
	n3.AwaitReady(t)
	for _, n := range c.Nodes {
		if !awaitAnswer(t, kept, n) || awaitAnswer(t, missed, n) || awaitAnswer(t, revoked, n) {
			t.Errorf("%s does not admit exactly %s", n.Node(), kept.Name)
		}
	}

	// A rescue keeps invitations and revocations.
	for _, n := range c.Nodes {
		n.Terminate()
	}
	n1.Must("cluster", "rescue", "--data", n1.Data(), "--yes")
	n1.Start()
	if !awaitAnswer(t, kept, n1) || awaitAnswer(t, missed, n1) {
		t.Errorf("the rescued node does not admit exactly %s", kept.Name)
	}
}

// The gate of an external NATS server admits and revokes invited keys.
func TestDeployedSiteAdmitsInvitedKeys(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east := harness.InstallWithTLS(t, "east")
	harness.TrustEachOther(east)
	east.StartAll()
	monitor := east.Invite(t, "monitor")
	monitor.Commands.Must("pool", "list")
	nc, err := monitor.Connect(t, east.Site)
	if err != nil {
		t.Fatal(err)
	}
	east.Must("access", "revoke", monitor.Name)
	harness.Await(t, harness.WaitTimeout, "the connection is closed", func() error { return harness.Unless(nc.IsClosed(), "it is %s", nc.Status()) })
	monitor.Commands.Refused(harness.ExitRefused, "denied", "pool", "list")
	east.StopAll()
}
