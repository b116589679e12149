package guest

import (
	"log/slog"
	"testing"

	"tidemark/internal/admin"
	"tidemark/internal/harness/sitetest"
)

func TestWatcherReportsOnlyToItsOwnSite(t *testing.T) {
	t.Parallel()
	address := sitetest.NewAddress(t, sitetest.Start(t, "east"))
	site := admin.Config{URL: address.URL}.Pinned()
	first := admin.New(site)
	if _, err := first.Connect(); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the site is learned", func() bool { return site.Pin.Site().UUID != "" })
	first.Close()

	r := &reporter{log: slog.New(slog.DiscardHandler)}
	address.DemandStaysOut(t, func() {
		r.reportTo(t.Context(), site, func(err error) {
			if err == nil {
				t.Fatal("the next round has connected to the other site")
			}
		})
	})
}
