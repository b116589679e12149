package integrity_test

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// TestScrubOutlivesItsOwner kills the owner of a site with keys in mid-scrub. The next owner ends the same job without
// that copy, the command that waits gets the result, and the copy is scrubbed when it is back.
func TestScrubOutlivesItsOwner(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	harness.RunCommand(t, nil, "access", "key", secret)
	c := harness.NewCluster(t, "east", "--auth", "--cluster-secret-file", secret)
	for _, n := range c.Nodes {
		n.Creds = filepath.Join(n.Data(), "operator.nk")
	}
	c.StartWithImage()
	first := c.Owner(harness.ClusterImage, c.Nodes...)
	other := c.But(first)[0]
	first.Put(harness.ClusterImage, 0, harness.Incompressible(64<<10))
	c.AwaitWhole(harness.ClusterDirectory)
	awaitJob := func(what string, ok func(api.Job) bool) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, what, func() error {
			job, err := harness.Try[api.Job](other, "job", "info", harness.ClusterDirectory)
			return harness.Unless(err == nil && ok(job), "%+v, %v", job, err)
		})
	}

	ended := make(chan harness.Result, 1)
	go func() {
		ended <- other.Run("scrub", harness.ClusterDirectory, "--wait", "--bandwidth", "1", "--timeout", "1m", "-o", "json")
	}()
	awaitJob("all copies have read their object", func(j api.Job) bool { return j.Cur > 2*64<<10 })
	first.Kill()
	c.Owner(harness.ClusterImage, c.But(first)...)
	harness.Await(t, harness.WaitTimeout, "the next owner takes a verb", func() error {
		_, err := harness.Try[api.Job](other, "job", "limit", harness.ClusterDirectory, "unlimited")
		return err
	})
	var scrubbed api.ScrubResult
	if r := <-ended; r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &scrubbed) != nil || !slices.Equal(scrubbed.NotScrubbed(), []string{first.Node()}) {
		t.Fatal(r)
	}

	c.Start(first)
	awaitJob("the third copy is scrubbed", func(j api.Job) bool {
		return j.ID == "scrub-2" && j.Ending == events.JobCompleted && j.Scrub.NotScrubbed() == nil && j.Scrub.CheckedBytes == 3*64<<10
	})
}
