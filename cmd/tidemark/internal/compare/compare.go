// Package compare drives several NBD servers alternately with fio and summarizes the results, for `tidemark bench
// compare`. The caller starts and stops the servers.
//
// Every image is filled before the first round, so that no server reads holes or pays for allocation because it
// happened to be slower before. Each request size has its own images, filled with writes of that size: Linux caches a
// file in pieces as large as its first writes, and small writes into large pieces cost nbdkit up to a third of its
// rate.
//
// Each run of fio is followed by settling: the server makes its writes durable and finishes its deferred work, and the
// system writes back the rest. So no server is busy while another is measured.
package compare

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	// slowestRate is the rate, in bytes per second, below which a server counts as hung. It scales the timeout of a run.
	slowestRate = 1 << 20
	// A server is idle when it has used at most one tick in idlePollInterval. The wait for that ends after idlePollsMax
	// polls.
	idlePollInterval = 100 * time.Millisecond
	idlePollsMax     = 30
)

// Server is a running NBD server with an image of its own.
type Server struct {
	Name           string
	Socket, Export string
	PID            int
	// Against names the servers with which this one is compared.
	Against []string
	// Settle waits until all writes are durable and the server has no work left for them.
	Settle func(context.Context) error
	// Explain adds details about the server to the error of a run.
	Explain func(error) error
}

// Plan describes what to measure.
type Plan struct {
	Fio      Fio
	Loads    []Load
	Rounds   int
	Duration time.Duration // of one run
	Size     uint64        // of each image, in bytes
	Timeout  time.Duration // the allowance for a run, in addition to Duration and the time to write the whole image
	Progress Progress
}

// Progress receives the progress of the measurement.
type Progress struct {
	Begin func(stage string)
	At    func(runs, of uint64)
}

// Run measures every load. It calls restart once for each request size, which must return the same servers with empty
// images.
func (p Plan) Run(ctx context.Context, restart func(context.Context) ([]Server, error)) ([]Row, error) {
	var rows []Row
	for _, block := range []int{smallBlock, LargeBlock} {
		part := p
		if part.Loads = slices.DeleteFunc(slices.Clone(p.Loads), func(l Load) bool { return l.block != block }); len(part.Loads) == 0 {
			continue
		}
		servers, err := restart(ctx)
		if err != nil {
			return nil, err
		}
		measured, err := part.measureRounds(ctx, servers, block)
		if err != nil {
			return nil, err
		}
		rows = append(rows, measured...)
	}
	return rows, nil
}

// measureRounds fills the images, and measures the loads of one request size on every server.
func (p Plan) measureRounds(ctx context.Context, servers []Server, block int) ([]Row, error) {
	p.Progress.Begin(fmt.Sprintf("%d KiB, filling the images", block>>10))
	for i, s := range servers {
		if _, err := p.measure(ctx, s, fillSwitches(p.Size, block)); err != nil {
			return nil, fmt.Errorf("fill the image of %s: %w", s.Name, err)
		}
		p.Progress.At(uint64(i+1), uint64(len(servers)))
	}
	samples := make([]map[string][]sample, len(p.Loads))
	for i := range samples {
		samples[i] = map[string][]sample{}
	}
	for round := range p.Rounds {
		p.Progress.Begin(fmt.Sprintf("%d KiB, round %d of %d", block>>10, round+1, p.Rounds))
		for i, load := range p.Loads {
			for place, s := range rotated(servers, round) {
				got, err := p.measure(ctx, s, load.switches(p.Size, p.Duration))
				if err != nil {
					return nil, fmt.Errorf("%s on %s: %w", load.Name, s.Name, err)
				}
				samples[i][s.Name] = append(samples[i][s.Name], got)
				p.Progress.At(uint64(i*len(servers)+place+1), uint64(len(p.Loads)*len(servers)))
			}
		}
	}
	rows := make([]Row, len(p.Loads))
	for i, load := range p.Loads {
		rows[i] = Row{
			Name: load.Name, What: load.What, Unit: load.unit(), Fio: load.switches(p.Size, p.Duration),
			Servers: summarize(load, servers, samples[i]),
		}
	}
	return rows, nil
}

// rotated returns the order of a round: each begins with the next server.
func rotated(servers []Server, round int) []Server {
	first := round % len(servers)
	return slices.Concat(servers[first:], servers[:first])
}

// measure runs fio on a server, and then lets the server settle.
func (p Plan) measure(parent context.Context, s Server, switches []string) (sample, error) {
	limit := p.Timeout + p.Duration + time.Duration(p.Size/slowestRate)*time.Second
	ctx, cancel := context.WithTimeout(parent, limit)
	defer cancel()
	before := processorTime(s.PID)
	got, err := p.Fio.run(ctx, s, switches)
	got.processor = processorTime(s.PID) - before
	if err == nil {
		err = s.Settle(ctx)
	}
	switch {
	case parent.Err() != nil:
		return got, parent.Err()
	case ctx.Err() != nil:
		return got, s.Explain(fault.New(fault.Timeout, "not done after %s", limit))
	case err != nil:
		return got, s.Explain(err)
	}
	got.settledProcessor = awaitIdle(ctx, s.PID) - before
	syscall.Sync()
	return got, nil
}

// awaitIdle waits for the work that follows a checkpoint, like trimming the journal and collecting garbage. It returns
// the server's processor time by then.
func awaitIdle(ctx context.Context, pid int) time.Duration {
	used := processorTime(pid)
	for range idlePollsMax {
		before := used
		slept := wait.Sleep(ctx, idlePollInterval)
		if used = processorTime(pid); !slept || used-before <= tick {
			break
		}
	}
	return used
}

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

// Ratio summarizes, over all rounds, one server's rate divided by another's in the same round.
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

// summarize takes the medians of a load's samples, which are indexed by server name and round.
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

// median returns the median. Of an even number of figures it averages the middle two, because the upper one would
// inflate every ratio.
func median(figures []float64) float64 {
	s := slices.Sorted(slices.Values(figures))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// tick is the unit of processor time in /proc.
const tick = 10 * time.Millisecond

// processorTime returns the user and kernel time of all threads of a process, or zero on a system without /proc.
func processorTime(pid int) time.Duration {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return parseStat(string(stat))
}

func parseStat(stat string) (used time.Duration) {
	const user, system = 11, 12 // counted from the field after the name, which may contain anything
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= system {
		return 0
	}
	for _, field := range fields[user : system+1] {
		ticks, _ := strconv.ParseInt(field, 10, 64) // zero means unknown
		used += time.Duration(ticks) * tick
	}
	return used
}
