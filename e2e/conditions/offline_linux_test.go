//go:build long

package conditions_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/status/condition"
)

// A site starts while its host lacks its address. The gateway beside it knows only that address.
func TestConditionOfAMissingAddress(t *testing.T) {
	t.Parallel()
	harness.Need(t, "ip")
	if os.Geteuid() != 0 {
		tier.Missing(t, "only root makes network devices")
	}
	monitorQuickly(t)
	// The device has a route to the address, so nothing leaves this host while that is missing.
	neighbour := harness.NewNetwork(t, 1)[0]
	device, address := strings.TrimSuffix(neighbour.Space, "1"), neighbour.Address+"00"
	change := func(how string) { harness.RunTool(t, "", "ip", "addr", how, address+"/32", "dev", device) }
	change("add")
	s := harness.StartSite(t, "east", "--listen", address)
	createWritten(s, "vms/a/disk")
	s.Terminate()
	change("del")
	s.Start()
	o := observe(t, s)
	o.expect(condition.NotListening, "nats")

	key := filepath.Join(s.Data(), "gateway.nk")
	harness.HangUp(harness.StartGateway(t, []string{s.PublicURL()}, "--creds", key).Dial("vms/a/disk"))

	o.remedy(condition.NotListening, "nats", byHand("repair this host's network", func() { change("add") }))
	remote := harness.NewGateway(t, []string{s.PublicURL()}, "--creds", key)
	remote.Within = neighbour.Inside()
	remote.Start()
	harness.HangUp(remote.Dial("vms/a/disk"))
}
