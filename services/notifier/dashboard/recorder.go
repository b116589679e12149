package dashboard

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/dashboard/trend"
)

const (
	// trendsFile, in the node's data folder, has the samples of the graphs. A stream would record nothing while the site
	// has no quorum.
	trendsFile = "trends"
	// saveInterval is how much of the graphs a crash can lose.
	saveInterval = 30 * time.Second
)

// Record adds an assessment of the site to the graphs. It may be a brief one.
func (s *Service) Record(survey overview.Survey) {
	reading := trend.Read(survey)
	s.change(func(state *State) { state.ApplyReading(reading) })
}

// ApplyReading adds the time since the last reading to the graphs.
func (s *State) ApplyReading(r trend.Reading) {
	if sample, ok := r.Since(s.reading); ok {
		s.day = s.day.With(sample)
	}
	s.reading = r
}

// loadDay returns the samples that a data folder has, if any.
func loadDay(folder string) (trend.Day, error) {
	if folder == "" {
		return nil, nil
	}
	f, err := os.Open(filepath.Join(folder, trendsFile))
	if err != nil {
		return nil, vfs.IgnoreMissing(err)
	}
	defer f.Close()
	stored, err := io.ReadAll(io.LimitReader(f, int64(trend.BytesMax)))
	if err != nil {
		return nil, err
	}
	return trend.Decode(stored)
}

// saveLoop stores the samples periodically, and when ctx ends. On a full disk they stay in memory.
func (s *Service) saveLoop(ctx context.Context) {
	if s.deps.Node.Data == "" {
		return
	}
	failing := false // only the first of a series of failures is logged
	for running := true; running; {
		running = wait.Sleep(ctx, saveInterval)
		s.mu.Lock()
		day := s.state.day
		s.mu.Unlock()
		if len(day) == 0 {
			continue
		}
		err := vfs.WriteWhole(vfs.OS(), filepath.Join(s.deps.Node.Data, trendsFile), day.Encode())
		if err != nil && !failing {
			s.deps.Log.Info("the graphs are not saved, so a restart would leave a gap in them", "error", err)
		}
		failing = err != nil
	}
}
