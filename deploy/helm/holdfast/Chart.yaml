apiVersion: v2
name: holdfast
description: S3-compatible, erasure-coded storage cluster that stays available when a machine loses power
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27-0"
keywords: [s3, object-storage, erasure-coding]
