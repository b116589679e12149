package server

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestLinksOfExternalServers(t *testing.T) {
	monitor := func(name string, linked ...string) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/varz" {
				fmt.Fprint(w, `{"cluster":{"name":"east"}}`)
				return
			}
			var routes []string
			for _, other := range linked {
				routes = append(routes, fmt.Sprintf(`{"remote_id":"id-%s"}`, other))
			}
			fmt.Fprintf(w, `{"server_id":"id-%s","server_name":%[1]q,"routes":[%s]}`, name, strings.Join(routes, ","))
		}))
		t.Cleanup(server.Close)
		return server.URL
	}
	dead := httptest.NewServer(nil)
	dead.Close()
	for name, c := range map[string]struct {
		monitors []string
		want     string
	}{
		"whole":       {[]string{monitor("a", "b", "c"), monitor("b", "a", "c"), monitor("c", "a", "b")}, ""},
		"one cut":     {[]string{monitor("c", "a", "b"), monitor("b", "c"), monitor("a", "c")}, "a-b"},
		"cut off":     {[]string{monitor("a", "b"), monitor("b", "a"), monitor("c")}, "a-c b-c"},
		"dead":        {[]string{monitor("a", "b"), monitor("b", "a"), dead.URL}, ""},
		"named twice": {[]string{monitor("a", "b"), monitor("b", "a"), monitor("a", "b")}, ""},
	} {
		cfg := Config{natsMonitor: strings.Join(c.monitors, ",")}
		cfg.Timeouts.Monitor = time.Hour
		var got []string
		for _, f := range cfg.checkLinks(t.Context(), cfg.queryMonitors(t.Context()), "east") {
			got = append(got, f.Of)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
