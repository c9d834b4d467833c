import { Suspense } from "react";

export const dynamic = "force-dynamic";

async function LastPart() {
  await new Promise((resolve) => setTimeout(resolve, 3000));
  return <p>last part</p>;
}

export default function Slow() {
  return (
    <Suspense fallback={<p>first part</p>}>
      <LastPart />
    </Suspense>
  );
}
