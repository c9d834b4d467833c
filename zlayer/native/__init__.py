"""Bindings to the C libraries in csrc. Other packages import compiled code only from here."""

from zlayer.native._blob import DeltaDecoder, LayerUnpack, start_writing, sync_file_system, write_chunk_index

__all__ = ["DeltaDecoder", "LayerUnpack", "start_writing", "sync_file_system", "write_chunk_index"]
