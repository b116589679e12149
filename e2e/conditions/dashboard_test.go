//go:build long

package conditions_test

import (
	"bytes"
	"errors"
	"flag"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/journal"
)

var updateScreenshot = flag.Bool("update", false, "write docs/images/dashboard.png again")

const screenshotBytesMax = 200_000

// writeMegabytes writes the first megabytes of an image over NBD, and leaves it open.
func writeMegabytes(t *testing.T, at *harness.Site, export string, megabytes int) {
	t.Helper()
	conn, data := at.Dial(export), bytes.Repeat([]byte{0x5a}, 1<<20)
	t.Cleanup(func() { harness.HangUp(conn) })
	for i := range megabytes {
		if err := conn.WriteAt(t.Context(), data, uint64(i)<<20, i == megabytes-1); err != nil {
			t.Fatal(err)
		}
	}
}

// showcase starts two sites in everyday use: both are primary of something, and east has gateways, snapshots, a mark
// and a running job.
func showcase(t *testing.T) (east, west *harness.Site) {
	east, west = harness.Pair(t)
	for _, i := range [][2]string{
		{"prod/db/system", "16GiB"},
		{"prod/db/data", "200GiB"},
		{"prod/db/wal", "32GiB"},
		{"prod/web/system", "16GiB"},
		{"prod/web/uploads", "80GiB"},
		{"staging/app/base", "16GiB"},
	} {
		east.CreateImage("vms/"+i[0], i[1])
	}
	west.CreateImage("vms/office/mail/system", "64GiB")
	east.Must("mirror", "add", "vms/office/mail")
	dirs := []string{"vms/prod/db", "vms/prod/web", "vms/staging/app"}
	for _, dir := range dirs {
		west.Must("mirror", "add", dir)
	}
	east.Must("history", "set", "vms/prod/db", "--keep", "24h")
	kvm1 := harness.StartGateway(t, []string{east.URL()}, "--name", "kvm1").Exports()
	kvm2 := harness.StartGateway(t, []string{east.URL()}, "--name", "kvm2").Exports()
	writeMegabytes(t, west, "vms/office/mail/system", 11)
	writeMegabytes(t, kvm1, "vms/prod/db/system", 9)
	writeMegabytes(t, kvm1, "vms/prod/db/data", 30)
	writeMegabytes(t, kvm2, "vms/prod/web/system", 9)
	writeMegabytes(t, kvm2, "vms/prod/web/uploads", 14)
	east.Must("snap", "create", "vms/prod/db@nightly")
	writeMegabytes(t, kvm1, "vms/prod/db/data", 12)
	east.Must("mark", "vms/prod/db", "before-upgrade")
	writeMegabytes(t, kvm1, "vms/prod/db/data", 7)
	writeMegabytes(t, kvm1, "vms/prod/db/wal", 5)
	writeMegabytes(t, east, "vms/staging/app/base", 24)
	east.Must("snap", "create", "vms/staging/app/base@v41")
	east.Must("snap", "protect", "vms/staging/app/base@v41")
	east.Must("clone", "vms/staging/app/base@v41", "next")
	east.Must("snap", "create", "vms/prod/web@nightly")
	east.Must("snap", "create", "vms/staging/app@nightly")
	west.Must("snap", "create", "vms/office/mail@nightly")
	for _, dir := range dirs {
		harness.AwaitLevel(t, east, west, dir)
	}
	harness.AwaitLevel(t, west, east, "vms/office/mail")
	east.Must("flatten", "vms/staging/app/next", "--async", "--bandwidth", "32KiB")
	return east, west
}

// fillGraphs writes at both sites for most of the shortest period of the graphs, at a rate that rises and falls.
func fillGraphs(t *testing.T, east, west *harness.Site) {
	here, there, data := east.Dial("vms/staging/app/base"), west.Dial("vms/office/mail/system"), bytes.Repeat([]byte{0xa5}, 1<<20)
	defer harness.HangUp(here)
	defer harness.HangUp(there)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for i := range 210 {
		<-tick.C
		blocks := int(120 + 70*math.Sin(float64(i)/23) + 30*math.Sin(float64(i)/7))
		if err := errors.Join(here.WriteAt(t.Context(), data[:blocks<<12], 0, true), there.WriteAt(t.Context(), data[:128<<10], 0, true)); err != nil {
			t.Fatal(err)
		}
	}
}

// TestDashboardScreenshot finds the images, gateways, jobs and space of a site in its pages, and then the death of its
// peer. With -update it writes the picture that the README shows:
//
//	go test -tags long ./e2e/conditions -run TestDashboardScreenshot -update
func TestDashboardScreenshot(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = journal.DefaultTimeouts().ReplicaSilence })
	b := startBrowser(t)
	east, west := showcase(t)

	b.open("http://" + east.HTTP + "/")
	for _, want := range [][2]string{
		{"#feed", "live"},
		{"#facts", "440 GiB provisioned"},
		{"#trends", "/s from peers"},
		{"#risks", "all 4 covered"},
		{"#gateways", "kvm2"},
		{"#jobs", "MiB of"},
		{"#peers", "1 primary, 3 replicas"},
		{`#rows tr:last-child [data-label="Space"]`, "MiB"},
		{"#space", "snapshots"},
		{"#rows tr:has(.chart)", "vms/"}, // the charts appear after some samples, and widen the table
		{"#trends:has(svg path)", "/s"},
		{".title", "Nothing needs attention"},
	} {
		b.awaitText(want[0], want[1])
	}
	if *updateScreenshot {
		fillGraphs(t, east, west)
		b.awaitText(".title", "Nothing needs attention")
		b.saveScreenshot("../../docs/images/dashboard.png", east.Dir)
	}
	b.check("overview")

	link := ask[string](b, `[...document.querySelectorAll("#rows a")].find((a) => a.innerText === "vms/prod/db").href`)
	b.open(link)
	for _, want := range [][2]string{
		{".title", "Nothing needs attention"},
		{"#images", "kvm1"},
		{"#snapshots", "nightly"},
		{"#history", "before-upgrade"},
		{"#history", "keeps 1 d"},
		{"#copies", "following"},
		{"#gateways", "connected"},
		{"#space", "history"},
	} {
		b.awaitText(want[0], want[1])
	}
	b.check("directory")
	east.Must("snap", "create", "vms/prod/db/data@manual")
	b.awaitText("#snapshots", "manual")

	west.Terminate()
	b.awaitText("#copies", "unheard")
	b.awaitText(`[data-condition="replica_unheard"]`, "vms/prod/db")
	b.check("directory-alone")
	b.open("http://" + east.HTTP + "/")
	b.awaitText("#peers .side.alarm:last-child", "had 1 primary, 3 replicas")
	b.awaitText("#verdict", "stalled here: vms/office/mail")
	b.check("overview-alone")
	b.calm("with both sites, and with one")

	b.open("http://" + east.HTTP + "/directory?name=vms/new")
	b.awaitText(".title", "There is no such directory")
	east.CreateImage("vms/new/disk", "1GiB")
	b.awaitText("#images", "disk")
}

// saveScreenshot writes a picture of the page, which must not show the folder or the host name of this machine.
func (b *browser) saveScreenshot(file, folder string) {
	b.t.Helper()
	b.look(1280, "light")
	host, err := os.Hostname()
	if shown := b.text("body"); err != nil || strings.Contains(shown, folder) || strings.Contains(shown, host+":") {
		b.t.Fatalf("the page names this machine (%v):\n%s", err, shown)
	}
	shot, err := png.Decode(bytes.NewReader(b.picture()))
	if err != nil {
		b.t.Fatal(err)
	}
	var picture bytes.Buffer
	if err := png.Encode(&picture, withPalette(shot)); err != nil || picture.Len() > screenshotBytesMax {
		b.t.Fatalf("the picture has %d bytes: %v", picture.Len(), err)
	}
	if err := os.WriteFile(file, picture.Bytes(), 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// withPalette reduces a picture to its 256 most frequent colours, which halves its file.
func withPalette(from image.Image) image.Image {
	pixels, box := map[color.Color]int{}, from.Bounds()
	for y := box.Min.Y; y < box.Max.Y; y++ {
		for x := box.Min.X; x < box.Max.X; x++ {
			pixels[from.At(x, y)]++
		}
	}
	colours := slices.SortedFunc(maps.Keys(pixels), func(a, b color.Color) int { return pixels[b] - pixels[a] })
	to := image.NewPaletted(box, colours[:min(len(colours), 256)])
	draw.Draw(to, box, from, box.Min, draw.Src)
	return to
}
