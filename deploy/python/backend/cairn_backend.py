"""maturin's build backend with --ignore-rust-version, which s3s needs and pyproject.toml cannot express."""

import maturin


def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    arguments = ["--ignore-rust-version", *maturin.get_maturin_pep517_args(config_settings)]
    return maturin.build_wheel(wheel_directory, {"maturin.build-args": arguments}, metadata_directory)


prepare_metadata_for_build_wheel = maturin.prepare_metadata_for_build_wheel
