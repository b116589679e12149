package host

import (
	"context"
	"errors"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"
)

func TestFeaturesOfAStageStartInOrderAndStopInReverse(t *testing.T) {
	var steps []string
	named := func(name string, stage Stage) Feature {
		return Feature{Stage: stage, Start: func(context.Context) func() {
			steps = append(steps, "start "+name)
			return func() { steps = append(steps, "stop "+name) }
		}}
	}
	Features{named("a", Recovered), named("later", Ready), named("b", Recovered)}.Start(t.Context(), &errgroup.Group{}, Recovered)()
	if want := []string{"start a", "start b", "stop b", "stop a"}; !slices.Equal(steps, want) {
		t.Errorf("%q, want %q", steps, want)
	}
}

func TestFailedFeatureEndsTheOthers(t *testing.T) {
	failure := errors.New("failure")
	group, ctx := errgroup.WithContext(t.Context())
	defer Features{
		{Run: Task(func(ctx context.Context) { <-ctx.Done() })},
		{Run: func(context.Context) error { return failure }},
	}.Start(ctx, group, Opened)()
	if err := group.Wait(); !errors.Is(err, failure) {
		t.Error(err)
	}
}
