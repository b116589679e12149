package drill

import (
	"bytes"
	"errors"
	"fmt"
	"image"
	"image/png"
)

// screenSideMax bounds a screen's width and height, which the guest chooses.
const screenSideMax = 8192

// asPNG converts a screenshot if it is a PPM, which older hypervisors send and browsers do not show.
func asPNG(data []byte) ([]byte, error) {
	if _, err := png.DecodeConfig(bytes.NewReader(data)); err == nil {
		return data, nil
	}
	var width, height int
	pixels := bytes.NewBuffer(data)
	_, err := fmt.Fscanf(pixels, "P6\n%d %d\n255\n", &width, &height)
	validSize := min(width, height) >= 1 && max(width, height) <= screenSideMax
	if err != nil || !validSize || pixels.Len() != 3*width*height {
		return nil, errors.New("the picture is neither a PNG nor a whole PPM")
	}

	picture := image.NewRGBA(image.Rect(0, 0, width, height))
	for i := 0; pixels.Len() > 0; i += 4 {
		copy(picture.Pix[i:], pixels.Next(3))
		picture.Pix[i+3] = 0xff
	}
	var encoded bytes.Buffer
	err = png.Encode(&encoded, picture)
	return encoded.Bytes(), err
}
