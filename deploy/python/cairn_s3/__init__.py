"""A temporary S3 server for tests."""

from cairn_s3._server import Error, Server

__all__ = ["Error", "Server"]
