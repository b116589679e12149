package server

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/admin"
	"tidemark/internal/admin/localsite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

// siteFlags name the sites of a gateway: by contexts, or by URLs with their keys and authorities.
type siteFlags struct{ contexts, urls, creds, cas []string }

func (s *siteFlags) register(f *pflag.FlagSet) {
	f.StringArrayVar(&s.contexts, "context", nil, "`name` of the context with a site's addresses, key and authority; once for each site (default: the selected one)")
	f.StringArrayVar(&s.urls, "nats-url", nil, "a site's NATS `URL`, or @FILE that holds it; may be repeated (env TIDEMARK_NATS_URL, default "+admin.DefaultURL+")")
	f.StringArrayVar(&s.creds, "creds", nil, "NATS credentials `file`: one for all sites, or one for each (env TIDEMARK_CREDS)")
	f.StringArrayVar(&s.cas, "nats-ca", nil, "PEM `file` with CA certificates: one for all sites, or one for each (env TIDEMARK_NATS_CA; default: the system's)")
}

// resolve returns the sites that the gateway connects to. They come either from contexts, which store a site's
// addresses with its key, or from flags and environment variables. The two sources are never mixed, so that a key is
// never sent to the wrong site. --context takes precedence over the variables, because the systemd units set those
// variables for all commands.
func (s siteFlags) resolve() ([]gateway.Site, error) {
	variable := func(name string) string { return strings.TrimSpace(os.Getenv(name)) }
	url := variable("TIDEMARK_NATS_URL")
	creds := variable("TIDEMARK_CREDS")
	ca := variable("TIDEMARK_NATS_CA")
	byFlags := len(s.urls) > 0 || len(s.creds) > 0 || len(s.cas) > 0
	byVariables := url != "" || creds != "" || ca != ""
	switch {
	case len(s.contexts) > 0 && byFlags:
		return nil, fault.New(fault.Usage, "--context has a site's addresses, key and authority: give it for each site, or give --nats-url, --creds and --nats-ca, but not both")
	case len(s.contexts) > 0:
		return sitesOfContexts(s.contexts)
	case byFlags || byVariables: // no context applies
	case variable(contexts.Variable) != "":
		return sitesOfContexts([]string{variable(contexts.Variable)})
	default:
		selected, err := contexts.UserStore().LoadSelected()
		if err != nil {
			return nil, err
		}
		if selected.Name != "" {
			return sitesOfContexts([]string{selected.Name})
		}
	}

	givenOr := func(given []string, otherwise string) []string {
		if len(given) == 0 {
			return []string{otherwise}
		}
		return given
	}
	urls := givenOr(s.urls, cmp.Or(url, admin.DefaultURL))
	return sitesOfURLs(urls, givenOr(s.creds, creds), givenOr(s.cas, ca))
}

// sitesOfURLs returns a site for each URL. creds and cas each have one value for all sites, or one for each site.
func sitesOfURLs(urls, creds, cas []string) (all []gateway.Site, _ error) {
	switch {
	case len(creds) != 1 && len(creds) != len(urls):
		return nil, fault.New(fault.Usage, "%d --creds for %d --nats-url: give one for all, or one for each", len(creds), len(urls))
	case len(cas) != 1 && len(cas) != len(urls):
		return nil, fault.New(fault.Usage, "%d --nats-ca for %d --nats-url: give one for all, or one for each", len(cas), len(urls))
	}
	for i, given := range urls {
		url, err := admin.ExpandURL(given)
		if err != nil {
			return nil, err
		}
		site := gatewaySite(url, creds[i%len(creds)], cas[i%len(cas)])
		if flag, err := checkSite(site); err != nil {
			return nil, fault.New(fault.Usage, "--%s: %w", flag, err)
		}
		all = append(all, site)
	}
	return all, nil
}

// sitesOfContexts returns a gateway's site for each named context, which is a stored set of a site's addresses, key and
// authority. It refuses a context that a gateway cannot use.
func sitesOfContexts(names []string) (all []gateway.Site, _ error) {
	for i, name := range names {
		if strings.Contains(name, ",") {
			return nil, fault.New(fault.Usage, "--context takes one name: give it once for each site, or as a list in a file")
		}
		c, err := contexts.Load(name)
		switch {
		case err != nil:
			return nil, fmt.Errorf("--context: %w", err)
		case slices.Contains(names[:i], name):
			return nil, fault.New(fault.Usage, "--context %s is given twice: name each site once", name)
		case c.SSH != "":
			return nil, fault.New(fault.Usage, "--context %s has an ssh login, and a gateway needs a key: get a token with `tidemark access invite gateway`", name)
		case c.Role == userMonitor:
			return nil, fault.New(fault.Usage, "--context %s has a monitor's key, which cannot open images: get a token with `tidemark access invite gateway`", name)
		}
		site := gatewaySite(c.URL(), c.Creds, c.CA)
		if c.Creds == "" { // a key names its site, and may be replaced by that of a new one
			site.Pin = bus.PinTo(c.SiteUUID)
		}
		if _, err := checkSite(site); err != nil {
			return nil, fault.New(fault.Usage, "--context %s: %w", name, err)
		}
		all = append(all, site)
	}
	return all, nil
}

// gatewaySite returns a site that needs no network if it runs at this host.
func gatewaySite(url, creds, ca string) gateway.Site {
	return gateway.Site{URL: url, Creds: creds, CA: ca, Options: []nats.Option{detour.Through(localsite.NewDialer(creds))}}
}

// checkSite validates a site's URL, and checks that its key and CA files can be read. With an error, it also returns
// the name of the flag whose value is wrong.
func checkSite(s gateway.Site) (flag string, err error) {
	if err := admin.CheckURL(s.URL); err != nil {
		return "nats-url", err
	}
	if s.Creds != "" {
		if _, err := keys.Credentials(s.Creds); err != nil {
			return "creds", err
		}
	}
	if s.CA != "" {
		_, err = keys.Trust(s.CA)
	}
	return "nats-ca", err
}
