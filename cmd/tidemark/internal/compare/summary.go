package compare

import (
	"slices"
	"time"
)

// Row is the result of one load. The JSON keys here and below are a stable interface.
type Row struct {
	Name    string    `json:"name"`
	What    string    `json:"what"`
	Unit    string    `json:"unit"`
	Fio     []string  `json:"fio"` // all switches but --uri and --output-format
	Servers []Figures `json:"servers"`
}

// Figures are the medians of one server's rounds under one load. Flushes do not count as requests. Processor times are
// zero if the system does not report them.
type Figures struct {
	Server string    `json:"server"`
	Rate   float64   `json:"rate"`
	Rates  []float64 `json:"rates"` // of each round
	Ratios []Ratio   `json:"ratios"`
	// Processor is what the server used while fio ran; SettledProcessor includes settling.
	Processor        float64 `json:"cpu_microseconds_per_request"`
	SettledProcessor float64 `json:"settled_cpu_microseconds_per_request"`
	// Flushes is what fio really sent: with several requests in flight it repeats a flush until one is answered.
	Flushes float64 `json:"flushes_per_request"`
}

// Ratio sums up one server's rate divided by another's in the same round.
type Ratio struct {
	To     string  `json:"to"`
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
}

// sample is the result of one run.
type sample struct {
	requests, flushes, perSecond float64
	processor, settledProcessor  time.Duration
}

// summarize takes the medians of a load's samples, which are by server and round.
func summarize(load Load, servers []Server, samples map[string][]sample) []Figures {
	all := make([]Figures, len(servers))
	for i, server := range servers {
		each := func(figure func(round int, s sample) float64) (figures []float64) {
			for round, s := range samples[server.Name] {
				figures = append(figures, figure(round, s))
			}
			return figures
		}
		rates := each(func(_ int, s sample) float64 { return load.rate(s.perSecond) })
		all[i] = Figures{
			Server: server.Name, Rate: median(rates), Rates: rates, Ratios: []Ratio{},
			Processor:        median(each(func(_ int, s sample) float64 { return float64(s.processor.Microseconds()) / s.requests })),
			SettledProcessor: median(each(func(_ int, s sample) float64 { return float64(s.settledProcessor.Microseconds()) / s.requests })),
			Flushes:          median(each(func(_ int, s sample) float64 { return s.flushes / s.requests })),
		}
		for _, other := range server.Against {
			ratios := each(func(round int, s sample) float64 { return s.perSecond / samples[other][round].perSecond })
			all[i].Ratios = append(all[i].Ratios, Ratio{other, median(ratios), slices.Min(ratios), slices.Max(ratios)})
		}
	}
	return all
}

// median of an even number of figures lies between the middle two: the upper one would
// flatter every ratio.
func median(figures []float64) float64 {
	s := slices.Sorted(slices.Values(figures))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}
