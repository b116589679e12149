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

// Record adds the lag, the write rates and the free space of a survey of the site to the graphs. A brief survey, as the
// monitor makes, is enough.
func (s *Service) Record(survey overview.Survey) {
	reading := trend.Read(survey)
	s.change(func(state *State) { state.ApplyReading(reading) })
}

// ApplyReading adds a sample to the graphs that covers the time from the previous reading to r. If the two readings are
// too far apart, the graphs get a gap instead.
func (s *State) ApplyReading(r trend.Reading) {
	if sample, ok := r.Since(s.reading); ok {
		s.day = s.day.With(sample)
	}
	s.reading = r
}

// loadDay reads the samples of the graphs that were saved in a node's data folder. It returns no samples if there is no
// folder or no such file.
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

// saveLoop saves the samples of the graphs in the node's data folder, periodically and when ctx ends. If that fails, as
// on a full disk, the samples stay in memory.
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
