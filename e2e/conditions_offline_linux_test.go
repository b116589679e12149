//go:build long

package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
)

// A site starts while its host lacks its address. The gateway beside it knows only that address.
func TestConditionOfAMissingAddress(t *testing.T) {
	t.Parallel()
	need(t, "ip")
	if os.Geteuid() != 0 {
		sitetest.Missing(t, "only root makes network devices")
	}
	monitorQuickly(t)
	// The device has a route to the address, so nothing leaves this host while that is missing.
	neighbour := newNetwork(t, 1)[0]
	device, address := strings.TrimSuffix(neighbour.space, "1"), neighbour.address+"00"
	change := func(how string) { runTool(t, "", "ip", "addr", how, address+"/32", "dev", device) }
	change("add")
	s := startSite(t, "east", "--listen", address)
	s.createWritten("vms/a/disk")
	s.terminate()
	change("del")
	s.start()
	o := observe(t, s)
	o.expect(condition.NotListening, "nats")

	key := filepath.Join(s.data(), "gateway.nk")
	hangUp(startGateway(t, []string{s.publicURL()}, "--creds", key).dial("vms/a/disk"))

	o.remedy(condition.NotListening, "nats", byHand("repair this host's network", func() { change("add") }))
	remote := newGateway(t, []string{s.publicURL()}, "--creds", key)
	remote.within = neighbour.inside()
	remote.start()
	hangUp(remote.dial("vms/a/disk"))
}
