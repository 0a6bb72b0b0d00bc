"""What users download: the chart, the image and the packages."""
