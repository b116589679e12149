package e2e_test

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"testing"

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
	runCommand(t, nil, "access", "key", secret)
	c := newCluster(t, "east", "--auth", "--cluster-secret-file", secret)
	for _, n := range c.nodes {
		n.creds = filepath.Join(n.data(), "operator.nk")
	}
	c.startWithImage()
	first := c.owner(clusterImage, c.nodes...)
	other := c.but(first)[0]
	first.put(clusterImage, 0, incompressible(64<<10))
	c.awaitWhole(clusterDirectory)
	awaitJob := func(what string, ok func(api.Job) bool) {
		t.Helper()
		await(t, waitTimeout, what, func() error {
			job, err := try[api.Job](other, "job", "info", clusterDirectory)
			return unless(err == nil && ok(job), "%+v, %v", job, err)
		})
	}

	ended := make(chan result, 1)
	go func() {
		ended <- other.run("scrub", clusterDirectory, "--wait", "--bandwidth", "1", "--timeout", "1m", "-o", "json")
	}()
	awaitJob("all copies have read their object", func(j api.Job) bool { return j.Cur > 2*64<<10 })
	first.kill()
	c.owner(clusterImage, c.but(first)...)
	await(t, waitTimeout, "the next owner takes a verb", func() error {
		_, err := try[api.Job](other, "job", "limit", clusterDirectory, "unlimited")
		return err
	})
	var scrubbed api.ScrubResult
	if r := <-ended; r.code != 0 || json.Unmarshal([]byte(r.stdout), &scrubbed) != nil || !slices.Equal(scrubbed.NotScrubbed(), []string{first.node()}) {
		t.Fatal(r)
	}

	c.start(first)
	awaitJob("the third copy is scrubbed", func(j api.Job) bool {
		return j.ID == "scrub-2" && j.Ending == events.JobCompleted && j.Scrub.NotScrubbed() == nil && j.Scrub.CheckedBytes == 3*64<<10
	})
}
