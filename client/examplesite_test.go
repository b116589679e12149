package client_test

import (
	"log"
	"os"

	"tidemark/internal/proto/api"
)

// noTest is as much of a test as a site needs. Examples have none.
type noTest struct{ scope }

func (*noTest) Name() string                      { return "Example" }
func (*noTest) Helper()                           {}
func (*noTest) Logf(string, ...any)               {}
func (*noTest) Fatal(args ...any)                 { log.Panic(args...) }
func (*noTest) Fatalf(format string, args ...any) { log.Panicf(format, args...) }
func (*noTest) Errorf(format string, args ...any) { log.Panicf(format, args...) }

func (t *noTest) TempDir() string {
	folder, err := os.MkdirTemp("", "tidemark-example")
	check(err)
	t.Cleanup(func() { check(os.RemoveAll(folder)) })
	return folder
}

// exampleSite starts a site with the directory vms/prod, and makes a folder for a client.
func exampleSite() (url, folder string, evict func(id string), stop func()) {
	t := new(noTest)
	s := newSite(t, endless)
	return s.Server.URL(), t.TempDir(), func(id string) { ask(s, api.ClientEvict, api.ClientRequest{Client: id}) }, t.end
}
