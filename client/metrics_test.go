package client_test

import (
	"context"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
)

// A gateway is this package's client with guests, so its metrics are tested with the same site and links.
func TestGatewayMetricsShowWhatWaitsAndWhatIsLost(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n")
	link := newLink(t, s.address())
	config := gateway.Config{Gateway: true, Writeback: true, Data: sitetest.Folder(t), Sites: []gateway.Site{{URL: link.url}, {URL: link.url}}, Log: s.Log}
	ended, end := context.WithCancel(s.ctx)
	end()
	var g *gateway.Client
	start := func() {
		var err error
		g, err = gateway.Open(config)
		must(t, err)
	}
	start()
	defer func() { _ = g.Close(ended) }()
	value := func(name string) float64 {
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(g.Collector())
		families, err := registry.Gather()
		must(t, err)
		for _, f := range families {
			if f.GetName() == "tidemark_gateway_"+name {
				return f.GetMetric()[0].GetGauge().GetValue()
			}
		}
		return -1
	}
	await := func(name string, want float64) {
		t.Helper()
		s.await(name+" is as expected", func() bool { return value(name) == want })
	}
	open := func() nbd.Device {
		device, err := g.Exports().Open(s.ctx, directory+"/n")
		must(t, err)
		return device
	}
	answered := make(chan error, 2)
	write := func(device nbd.Device) error {
		device.Write(s.ctx, make([]byte, cellBytes), 0, false, func(err error) { answered <- err })
		return <-answered
	}

	device := open()
	must(t, write(device))
	await("sessions", 1)
	await("undelivered_bytes", 0)
	device.Flush(s.ctx, func(err error) { answered <- err }) // its answer follows the lease
	must(t, <-answered)
	link.set(severed)
	must(t, write(device), write(device))
	device.Flush(s.ctx, func(error) {})
	await("undelivered_bytes", 2*cellBytes)
	await("waiting_requests", 1)
	s.await("the wait and the outage are timed", func() bool { return value("wait_seconds") > 0 && value("outage_seconds") > 0 })

	_ = g.Close(ended) // it says that a front log stays
	start()
	await("undelivered_bytes", 2*cellBytes)
	await("sessions", 0)
	link.set(fair)
	await("undelivered_bytes", 0)
	await("outage_seconds", 0)

	device = open()
	must(t, write(device))
	await("losses", 0)
	ask(s, api.ClientEvict, api.ClientRequest{Client: g.ID().String()})
	await("losses", 1)
	_ = device.Close(s.ctx)
	s.clearImage()
	await("sessions", -1) // the gateway has left the directory
}
