package telemetry

import "github.com/prometheus/client_golang/prometheus"

// NodeInfo returns the metric by which alert rules find the site of a process.
func NodeInfo(site, node string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tidemark_node_info", Help: "Always 1; the labels say to which site and node the process belongs.",
		ConstLabels: prometheus.Labels{"site": site, "node": node},
	}, func() float64 { return 1 })
}
