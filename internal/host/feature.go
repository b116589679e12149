package host

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Feature is what an optional part adds to one opening of a copy. Each field may be zero. State that outlasts the opening
// is created with the directory, and a feature that needs another gets it in its config.
type Feature struct {
	// Stage is when Start and Run are called.
	Stage Stage
	// Start returns when the feature accepts requests. stop waits for its work.
	Start func(ctx context.Context) (stop func())
	// Run works until ctx ends. An error ends the opening.
	Run func(ctx context.Context) error
	// Handlers are served together with those of the role, which may be before Stage.
	Handlers []rpc.Handler
	// Describe adds to the status, from local state only. It sees what the earlier features have added.
	Describe func(*api.Status)
}

// Stage is how far an opening has come.
type Stage int

const (
	// Opened means that the copy and its conflicts are open. A replica's copy may still be incomplete. A standby
	// has no such stage.
	Opened Stage = iota
	// Recovered means that the copy is complete, and has replayed its journal. A primary has also finished the operations
	// of the previous opening.
	Recovered
	// Ready means that a primary serves requests. The other roles have no such stage.
	Ready
)

// Features are those of a role, which lists them in its features.go.
type Features []Feature

// Start starts the features that belong to a stage, in order. It calls each feature's Start function, and runs each
// feature's Run function in group. ctx must be the group's context. stop undoes the Start functions in reverse order,
// but it neither ends the Run functions nor waits for them.
func (fs Features) Start(ctx context.Context, group *errgroup.Group, stage Stage) (stop func()) {
	var stops []func()
	for _, f := range fs {
		if f.Stage != stage {
			continue
		}
		if f.Start != nil {
			stops = append(stops, f.Start(ctx))
		}
		if f.Run != nil {
			group.Go(func() error { return f.Run(ctx) })
		}
	}
	return func() {
		for _, stop := range slices.Backward(stops) {
			stop()
		}
	}
}

// Handlers returns the handlers of all features.
func (fs Features) Handlers() (all []rpc.Handler) {
	for _, f := range fs {
		all = append(all, f.Handlers...)
	}
	return all
}

// Task returns the [Feature.Run] of work that cannot fail.
func Task(work func(context.Context)) func(context.Context) error {
	return func(ctx context.Context) error {
		work(ctx)
		return nil
	}
}
