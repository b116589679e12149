package cli

import (
	"testing"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/harness/sitetest"
)

func TestDockerPluginStaysAtItsSite(t *testing.T) {
	t.Parallel()
	address := sitetest.NewAddress(t, sitetest.Start(t, "east"))
	c := &cli{}
	c.site.chosen = &contexts.Context{Name: "east", URLs: []string{address.URL}}
	s := &siteConnection{cli: c}
	defer s.close()
	if _, err := s.connect(); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the site is learned", func() bool { return s.pin.Site().UUID != "" })
	s.close() // as if the site had ended the connection for good
	address.DemandStaysOut(t, func() {
		if _, err := s.connect(); err == nil {
			t.Fatal("the plugin has connected to the other site")
		}
	})
}
