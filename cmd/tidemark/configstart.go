package main

import (
	"cmp"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/cluster/site"
)

// CheckStart predicts the errors that serve would meet during startup. Only `config check` calls it: serve reports them
// itself, with exit codes that scripts rely on.
func (cfg *serveConfig) CheckStart() error {
	return cmp.Or(cfg.checkData(), cfg.checkListeners(), cfg.checkMonitor())
}

func (cfg *serveConfig) checkData() error {
	if info, err := os.Stat(cfg.data); err == nil && !info.IsDir() {
		return fault.New(fault.Usage, "--data: %s is not a folder", cfg.data)
	}
	// An error is inconclusive: often only the service's user can read the folder.
	if home, err := site.ReadHome(cfg.data); err == nil && cfg.site != "" && home.Name != "" && home.Name != cfg.site {
		return fault.New(fault.Usage, "--site %q: %s belongs to site %q", cfg.site, cfg.data, home.Name)
	}
	return nil
}

func (cfg *serveConfig) checkListeners() error {
	listeners := [][2]string{{"http", cfg.http}}
	if cfg.NATSURL == "" {
		listeners = append(listeners, [2]string{"nats-listen", cfg.natsListen})
	}
	if cfg.cluster.listen != "" {
		listeners = append(listeners, [2]string{"cluster-listen", cfg.cluster.listen})
	}
	for _, address := range cfg.nbd {
		listeners = append(listeners, [2]string{"nbd", address})
		if path, ok := strings.CutPrefix(address, UnixPrefix); ok && cfg.lacksFolder(filepath.Dir(path)) {
			return fault.New(fault.Usage, "--nbd %s: there is no folder %s", address, filepath.Dir(path))
		}
	}
	taken := map[string]string{}
	for _, l := range listeners {
		flag, address := l[0], strings.Replace(l[1], "localhost:", "127.0.0.1:", 1)
		if first, ok := taken[address]; ok && !strings.HasSuffix(address, ":0") {
			return fault.New(fault.Usage, "--%s and --%s both listen on %s", first, flag, address)
		}
		taken[address] = flag
	}
	return nil
}

// lacksFolder reports whether a folder is still missing after serve has created the data folder and its parents.
func (cfg *serveConfig) lacksFolder(folder string) bool {
	if info, err := os.Stat(folder); !os.IsNotExist(err) {
		return err == nil && !info.IsDir()
	}
	data, _ := filepath.Abs(cfg.data) // fails only without a working directory
	folder, _ = filepath.Abs(folder)
	return !strings.HasPrefix(data+"/", folder+"/")
}

func (cfg *serveConfig) checkMonitor() error {
	for _, monitor := range cfg.monitors() {
		if u, err := url.Parse(monitor); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return fault.New(fault.Usage, "--nats-monitor %q: write it like http://127.0.0.1:8222", redact.URL(cfg.natsMonitor))
		}
	}
	return nil
}
