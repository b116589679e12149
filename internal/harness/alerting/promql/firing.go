package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

const (
	// stepMin is the interval of scrapes and evaluations. A long phase takes stepsMax longer steps.
	stepMin  = 15 * time.Second
	stepsMax = 40
	// samplesMax bounds one query, as Prometheus does by default.
	samplesMax = 50_000_000
)

// history is the input of the verb firing. Package alerting explains its fields.
type history struct {
	Rules  []rule
	Phases []struct {
		Lasts   time.Duration
		Scrapes []scrape
	}
}

type rule struct {
	Alert, Expr string
	For         model.Duration
	Labels      map[string]string
}

type scrape struct {
	Job, Instance, Metrics string
	Down                   bool
}

// firingAfter returns the labels of the alerts that fire now.
func firingAfter(ctx context.Context, h history) (firing []map[string]string, err error) {
	e := evaluator{
		// Every series has a sample at each evaluation, so a short lookback does what Prometheus' stale markers do.
		engine: promql.NewEngine(promql.EngineOpts{MaxSamples: samplesMax, Timeout: time.Hour, LookbackDelta: stepMin / 2}),
		series: store{}, active: make([]map[string]time.Time, len(h.Rules)),
	}
	at := time.Now()
	for _, p := range h.Phases {
		at = at.Add(-p.Lasts)
	}
	for _, p := range h.Phases {
		scraped, err := samplesOf(p.Scrapes)
		if err != nil {
			return nil, err
		}
		step := max(stepMin, (p.Lasts / stepsMax).Truncate(time.Minute))
		for range p.Lasts / step {
			at = at.Add(step)
			for _, s := range scraped {
				e.series.add(s.Metric, at, s.F)
			}
			if firing, err = e.evaluate(ctx, h.Rules, at); err != nil {
				return nil, err
			}
		}
		at = at.Add(p.Lasts % step)
	}
	return firing, nil
}

// samplesOf returns what Prometheus stores for scrapes: their samples with the target's labels, and `up`.
func samplesOf(scrapes []scrape) (all promql.Vector, err error) {
	for _, s := range scrapes {
		parser := expfmt.NewTextParser(model.UTF8Validation)
		families, err := parser.TextToMetricFamilies(strings.NewReader(s.Metrics))
		if err != nil {
			return nil, fmt.Errorf("metrics of %s: %w", s.Instance, err)
		}
		samples, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, slices.Collect(maps.Values(families))...)
		if err != nil {
			return nil, fmt.Errorf("metrics of %s: %w", s.Instance, err)
		}
		up := &model.Sample{Metric: model.Metric{model.MetricNameLabel: "up"}, Value: 1}
		if s.Down {
			up.Value = 0
		}
		for _, sample := range append(samples, up) {
			set := labels.NewBuilder(labels.FromStrings("job", s.Job, "instance", s.Instance))
			for name, value := range sample.Metric {
				set.Set(string(name), string(value))
			}
			all = append(all, promql.Sample{Metric: set.Labels(), F: float64(sample.Value)})
		}
	}
	return all, nil
}

// evaluator does what a group of Prometheus' rule manager does, whose package needs most of the server.
type evaluator struct {
	engine *promql.Engine
	series store
	active []map[string]time.Time // for each rule: since when each of its alerts is pending or firing
}

// evaluate evaluates the rules in order. Each sees the series ALERTS of those before it.
func (e evaluator) evaluate(ctx context.Context, rules []rule, at time.Time) (firing []map[string]string, err error) {
	for i, rule := range rules {
		found, err := e.query(ctx, rule.Expr, at)
		if err != nil {
			return nil, fmt.Errorf("rule %s: %w", rule.Alert, err)
		}
		active := map[string]time.Time{}
		for _, metric := range found {
			set := labels.NewBuilder(metric).Del(model.MetricNameLabel).Set("alertname", rule.Alert)
			for name, value := range rule.Labels {
				set.Set(name, value)
			}
			id := set.Labels().String()
			if _, twice := active[id]; twice {
				return nil, fmt.Errorf("rule %s has two alerts with the labels %s", rule.Alert, id)
			}
			since, known := e.active[i][id]
			if !known {
				since = at
			}
			active[id] = since
			state := "pending"
			if at.Sub(since) >= time.Duration(rule.For) {
				state, firing = "firing", append(firing, set.Labels().Map())
			}
			e.series.add(set.Set(model.MetricNameLabel, "ALERTS").Set("alertstate", state).Labels(), at, 1)
		}
		e.active[i] = active
	}
	return firing, nil
}

func (e evaluator) query(ctx context.Context, expression string, at time.Time) (found []labels.Labels, err error) {
	queryable := &storage.MockQueryable{MockQuerier: &storage.MockQuerier{SelectMockFunction: e.series.selectSeries}}
	q, err := e.engine.NewInstantQuery(ctx, queryable, nil, expression, at)
	if err != nil {
		return nil, fmt.Errorf("parse: %w", err)
	}
	defer q.Close()
	vector, err := q.Exec(ctx).Vector()
	if err != nil {
		return nil, fmt.Errorf("evaluate: %w", err)
	}
	for _, sample := range vector {
		found = append(found, sample.Metric)
	}
	return found, nil
}

// store has series by their labels.
type store map[string]promql.Series

func (s store) add(set labels.Labels, at time.Time, value float64) {
	id := set.String()
	s[id] = promql.Series{Metric: set, Floats: append(s[id].Floats, promql.FPoint{T: at.UnixMilli(), F: value})}
}

func (s store) selectSeries(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
	found := &seriesSet{}
	for _, series := range s {
		if labels.Selector(matchers).Matches(series.Metric) {
			found.left = append(found.left, series)
		}
	}
	return found
}

type seriesSet struct {
	at   promql.Series
	left []promql.Series
}

// Next implements [storage.SeriesSet].
func (s *seriesSet) Next() bool {
	if len(s.left) == 0 {
		return false
	}
	s.at, s.left = s.left[0], s.left[1:]
	return true
}

// At implements [storage.SeriesSet].
func (s *seriesSet) At() storage.Series { return promql.NewStorageSeries(s.at) }

// Err implements [storage.SeriesSet].
func (*seriesSet) Err() error { return nil }

// Warnings implements [storage.SeriesSet].
func (*seriesSet) Warnings() annotations.Annotations { return nil }
